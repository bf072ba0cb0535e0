"""A write whose response was lost is reported if the workflow itself reverted it before the probe."""

from contextlib import suppress

import pytest

from amends.testing import Sandbox
from amends.tools import Absent, Present, Step, compensable

PLANS = {}


@compensable("masked_writes.set_plan", resources=["input.user"], repeatable=True)
def set_plan(user: str, plan: str) -> None:
    PLANS[user] = plan


@set_plan.capture
def read(user: str) -> str:
    return PLANS[user]


@set_plan.undo(restores="handler")
def put_back(step: Step) -> None:
    PLANS[step.input["user"]] = step.captured


@set_plan.probe
def find(step: Step) -> Present | Absent:
    return Present(None) if PLANS[step.input["user"]] == step.input["plan"] else Absent()


@pytest.fixture
def sandbox():
    PLANS.update({"user-ada": "A", "user-bea": "X"})
    with Sandbox() as sandbox:
        yield sandbox


@pytest.mark.parametrize("is_probed_before_the_rollback", [False, True])
def test_a_lost_write_that_a_later_undo_brings_back_is_never_silent(sandbox, is_probed_before_the_rollback):
    sandbox.lose_answer(set_plan)
    with sandbox.failing_workflow(undo_abandoned=True) as wf:
        with suppress(TimeoutError):
            set_plan("user-ada", "B")
        set_plan("user-ada", "A")
        if is_probed_before_the_rollback:
            assert wf.resolve_calls()[0].took_effect is False
    kinds = [each.kind for each in sandbox.incidents()]
    assert (PLANS["user-ada"], kinds) == (("B", ["contradiction"]) if is_probed_before_the_rollback else ("A", []))
    for incident in sandbox.incidents():
        assert "brings back what masked_writes.set_plan wrote" in incident.detail
        sandbox.decide(incident, "mark-undone")
    assert (sandbox.incidents(), sandbox.phase()) == ([], "COMPENSATED")


@pytest.mark.parametrize("user", ["user-ada", "user-bea"])
def test_a_lost_request_before_other_writes_opens_no_incident(sandbox, user):
    sandbox.lose_request(set_plan)
    with sandbox.failing_workflow(undo_abandoned=True) as wf:
        with suppress(TimeoutError):
            set_plan("user-ada", "B")
        set_plan(user, "C")
        set_plan(user, "D")
        wf.resolve_calls()
    assert (PLANS, sandbox.incidents()) == ({"user-ada": "A", "user-bea": "X"}, [])


def test_an_equal_value_in_another_record_does_not_show_that_the_lost_write_had_no_effect(sandbox):
    PLANS["user-bea"] = "A"
    sandbox.lose_answer(set_plan)
    with sandbox.failing_workflow(undo_abandoned=True) as wf:
        with suppress(TimeoutError):
            set_plan("user-ada", "B")
        set_plan("user-bea", "C")
        set_plan("user-ada", "A")
        wf.resolve_calls()
    assert (PLANS["user-ada"], [each.kind for each in sandbox.incidents()]) == ("B", ["contradiction"])
