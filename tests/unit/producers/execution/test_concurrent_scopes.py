"""Two scopes of one workflow in one process, as when a job is retried while its first run is still active."""

from __future__ import annotations

from collections.abc import Iterator
from contextlib import suppress
from contextvars import Context

import pytest
from tests.support.guarded_tools import WORLD, charge, send
from tests.support.processed_ledger import ProcessedRuntime, processed_runtime

from amends.producers import LeftOpen, Succeeded, Unconfirmed, workflow
from amends.producers.flows.lifecycle import SUPERSEDED
from amends.schemas.commands import Phase
from amends.tools.errors import AlreadyRunning


@pytest.fixture
def processed() -> Iterator[ProcessedRuntime]:
    WORLD.clear()
    with processed_runtime(confirm_within_ms=20) as found:
        yield found


def tried_again() -> None:
    with workflow("w", on_existing="resume") as second:
        send.options(call_id="the mail")("ada")
        second.leave_open("1h")


def test_a_call_made_in_one_scope_is_not_repeated_in_the_other(processed: ProcessedRuntime) -> None:
    with workflow("w") as first:
        Context().run(tried_again)
        send.options(call_id="the mail")("ada")
    assert len(WORLD) == 1
    assert first.outcome == Unconfirmed(SUPERSEDED)


def test_the_failure_of_a_superseded_scope_undoes_nothing_and_says_so(processed: ProcessedRuntime) -> None:
    first = workflow("w")
    with suppress(KeyError), first:
        charge("cus_1", 1)
        Context().run(tried_again)
        raise KeyError
    assert (processed.ledger.phase("w"), processed.ledger.undone) == (Phase.RUNNING, [])
    assert first.outcome == LeftOpen(f"{SUPERSEDED}: nothing is undone for this KeyError")


def test_a_rejected_scope_supersedes_no_other(processed: ProcessedRuntime) -> None:
    first = workflow("w")
    with suppress(AlreadyRunning), first:
        charge("cus_1", 1)
        Context().run(workflow.run("w")(lambda: send("ada")))
    assert processed.ledger.phase("w") is Phase.COMPENSATED
    assert not isinstance(first.outcome, LeftOpen)


def test_a_scope_inside_another_of_its_workflow_is_the_same_agent(processed: ProcessedRuntime) -> None:
    with workflow("w") as outer:
        tried_again()
    assert outer.outcome == Succeeded()
