"""An agent that makes calls before it hears of its rollback is not told that the rollback has finished."""

# ruff: noqa: PT012 - the end of the block raises the error
from __future__ import annotations

from contextlib import suppress

import pytest

from amends.integrations.agents import Adapter, Protection, RolledBack, ToolCall
from amends.producers import workflow
from amends.producers.model.effects import Unwritten
from amends.schemas._record import replace
from amends.schemas.commands import Phase
from amends.schemas.facts import StepStatus
from amends.testing import Sandbox
from amends.tools import WorkflowTurned, compensable

MEMBERS = []
WARNING = "The agent's latest calls may still be in effect"


class FullError(Exception):
    pass


@compensable("grant", refused_by=(FullError,))
def grant(who: str) -> str:
    if who == "nobody":
        raise FullError
    MEMBERS.append(who)
    return who


@grant.undo(arguments={"who": "output"})
def revoke(who: str) -> None:
    MEMBERS.remove(who)


class Delay:
    """Holds back the status records of the workflow "test", as a stalled processor or a frozen agent would."""

    def __init__(self, sandbox, monkeypatch):
        self.sandbox, self.held, self.is_holding = sandbox, [], False
        follow = sandbox.runtime.ledger.follow

        def follow_with_delay(id, listener):
            def deliver(status):
                if self.is_holding and id == "test":
                    self.held.append((listener, status))
                else:
                    listener(status)

            return follow(id, deliver)

        monkeypatch.setattr(sandbox.runtime.ledger, "follow", follow_with_delay)

    def roll_back_unnoticed(self):
        """Let the rollback finish, and return a function that tells the agent of it, but of nothing later."""
        self.is_holding = True
        self.sandbox.roll_back("test")
        listener, closed = self.held[-1]
        assert closed.phase is Phase.COMPENSATED
        return lambda: listener(closed)

    def catch_up(self):
        self.sandbox.settle()
        self.is_holding = False
        for listener, status in self.held:
            listener(status)


@pytest.fixture
def sandbox():
    MEMBERS.clear()
    with Sandbox() as opened:
        yield opened


@pytest.fixture
def delay(sandbox, monkeypatch):
    return Delay(sandbox, monkeypatch)


def test_the_error_at_the_end_says_that_the_rollback_is_unfinished(delay):
    with pytest.raises(WorkflowTurned, match=f"is TURNED.*{WARNING}") as raised, workflow("test") as wf:
        grant("Ada")
        tell = delay.roll_back_unnoticed()
        grant("Bob")
        tell()
    assert (raised.value.phase, wf.status(), wf.outcome.standing.phase) == ("TURNED", Phase.TURNED, Phase.TURNED)


def test_a_rejected_call_says_so_too_until_the_processor_has_caught_up(delay):
    with suppress(WorkflowTurned), workflow("test") as wf:
        grant("Ada")
        tell = delay.roll_back_unnoticed()
        grant("Bob")
        tell()
        with pytest.raises(WorkflowTurned, match=WARNING):
            grant("Cy")
        delay.catch_up()
        assert (wf.status(), MEMBERS) == (Phase.COMPENSATED, [])
        with pytest.raises(WorkflowTurned, match="is COMPENSATED") as raised:
            grant("Cy")
        assert WARNING not in str(raised.value)


def test_a_rollback_that_covers_every_call_is_reported_as_finished(delay):
    with pytest.raises(WorkflowTurned, match="is COMPENSATED") as raised, workflow("test"):
        grant("Ada")
        delay.roll_back_unnoticed()()
    assert WARNING not in str(raised.value)


def test_the_report_of_a_failure_is_incomplete(delay):
    with workflow("test") as wf:
        grant("Ada")
        tell = delay.roll_back_unnoticed()
        grant("Bob")
        tell()
        report = wf.fail("it gives up", within="1s")
    assert not report.complete
    assert report.text.startswith(WARNING)


@pytest.mark.parametrize("is_acknowledged", [True, False])
def test_a_call_that_ends_after_the_status_has_arrived_reopens_the_rollback(delay, monkeypatch, is_acknowledged):
    ledger = delay.sandbox.runtime.ledger

    @compensable("slow_grant")
    def slow_grant() -> None:
        delay.is_holding = True
        delay.sandbox.roll_back("test")
        listener, status = delay.held[-1]
        listener(replace(status, phase=Phase.COMPENSATED, open_undos=0))  # as if a probe had found nothing
        assert wf.status() is Phase.COMPENSATED
        if not is_acknowledged:
            monkeypatch.setattr(ledger, "write", lambda event: Unwritten("no answer"))

    slow_grant.undo()(lambda: None)
    with pytest.raises(WorkflowTurned, match=f"is TURNED.*{WARNING}"), workflow("test") as wf:
        slow_grant()


def test_a_late_call_without_an_effect_is_answered_with_a_new_status(delay):
    with workflow("test") as wf:
        grant("Ada")
        delay.roll_back_unnoticed()
        with suppress(FullError):
            grant("nobody")
        delay.catch_up()
        report = wf.fail("it gives up", within="1s")
    assert report.complete
    assert WARNING not in report.text


def test_a_late_outcome_is_answered_with_a_status_even_if_it_changes_nothing(sandbox):
    with sandbox.failing_workflow():
        grant("Ada")
    before = sandbox.status()
    outcome = next(each for each in sandbox.events("test") if each.status is StepStatus.SUCCEEDED)
    written = sandbox.runtime.ledger.write(outcome)
    sandbox.settle()
    assert before.folded_to < written.offset <= sandbox.status().folded_to
    assert (sandbox.phase(), sandbox.undone()) == (Phase.COMPENSATED, ["grant"])


def test_a_late_child_reopens_its_parents_rollback(delay):
    with pytest.raises(WorkflowTurned, match=f"'test' is TURNED.*{WARNING}"), workflow("test"):
        grant("Ada")
        tell = delay.roll_back_unnoticed()
        with suppress(WorkflowTurned), workflow("child"):
            grant("Bob")
        tell()


def test_a_protected_agent_gets_an_incomplete_report(delay, monkeypatch):
    agent = Protection(Adapter(), {"grant": grant}, {"workflow_id": lambda *_: "test"})
    ledger = delay.sandbox.runtime.ledger
    with pytest.raises(RolledBack, match=WARNING) as raised, agent.run(thread="chat", task="1") as run:
        run.call(ToolCall("grant", {"who": "Ada"}, "call_0"), lambda arguments: grant(**arguments))
        tell, closed = delay.roll_back_unnoticed(), delay.held[-1][1]
        monkeypatch.setattr(ledger, "last_status", lambda id: closed)
        run.call(ToolCall("grant", {"who": "Bob"}, "call_1"), lambda arguments: grant(**arguments))
        monkeypatch.setattr("amends.integrations.agents.end.verdict.why_failed", lambda *_, **options: tell())
    assert (raised.value.phase, raised.value.report.complete) == ("TURNED", False)
