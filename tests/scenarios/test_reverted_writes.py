"""A user's undo handler learns from `follows_own_write` that a reverted call may have been another writer's work."""

from contextlib import nullcontext, suppress

import pytest

from amends.producers import workflow
from amends.testing import Sandbox
from amends.tools import AmendsError, InUse, Step, compensable, current_step

PLANS = {}


def put_back(user, before, written):
    if PLANS[user] == before != written and current_step().follows_own_write:
        return InUse("another writer has put back the previous plan")
    PLANS[user] = before
    return None


@compensable("reverted_writes.with_arguments", resources=["input.user"])
def with_arguments(user: str, plan: str) -> None:
    PLANS[user] = plan


@compensable("reverted_writes.with_step")
def with_step(user: str, plan: str) -> None:
    PLANS[user] = plan


@with_arguments.capture
def read_for_arguments(user: str) -> str:
    return PLANS[user]


@with_step.capture
def read_for_step(user: str) -> str:
    return PLANS[user]


@with_arguments.undo(arguments={"user": "input.user", "before": "captured", "written": "input.plan"})
def undo_with_arguments(user: str, before: str, written: str) -> InUse | None:
    return put_back(user, before, written)


@with_step.undo(restores="handler")
def undo_with_step(step: Step) -> InUse | None:
    return put_back(step.input["user"], step.captured, step.input["plan"])


@pytest.fixture(params=[with_arguments, with_step], ids=["arguments", "step"])
def set_plan(request):
    PLANS.update({"user-ada": "A", "user-bea": "A"})
    return request.param


@pytest.mark.parametrize("decision", ["mark-undone", "undo-anyway"])
def test_the_earlier_undo_waits_for_the_operator(set_plan, decision):
    with Sandbox() as sandbox:
        with sandbox.failing_workflow():
            set_plan("user-ada", "B")
            set_plan("user-ada", "C")
            PLANS["user-ada"] = "B"
        [incident] = sandbox.incidents()
        assert (incident.kind, PLANS["user-ada"]) == ("changed_since", "B")
        sandbox.decide(incident, decision)
        assert (sandbox.incidents(), PLANS["user-ada"]) == ([], "A")


def test_an_earlier_write_to_another_record_does_not_count(set_plan):
    with Sandbox() as sandbox, sandbox.failing_workflow():
        set_plan("user-bea", "B")
        set_plan("user-ada", "B")
        PLANS["user-ada"] = "A"
    assert (sandbox.incidents(), PLANS) == ([], {"user-ada": "A", "user-bea": "A"})


def test_a_value_that_was_put_back_after_a_savepoint_is_kept(set_plan):
    with Sandbox() as sandbox:
        with suppress(AmendsError), sandbox.failing_workflow() as wf:
            set_plan("user-ada", "B")
            wf.savepoint("first")
            set_plan("user-ada", "C")
            PLANS["user-ada"] = "B"
            wf.undo_to("first")
        assert (PLANS["user-ada"], [each.kind for each in sandbox.incidents()]) == ("B", ["changed_since"])


@pytest.mark.parametrize("is_put_back", [False, True])
@pytest.mark.parametrize(("first", "second"), [("child", None), (None, "child"), ("one", "other")])
def test_a_value_that_was_put_back_between_relatives_is_reported(set_plan, first, second, is_put_back):
    with Sandbox() as sandbox:
        with sandbox.failing_workflow():
            for name, plan in ((first, "B"), (second, "C")):
                with workflow(name) if name else nullcontext():
                    set_plan("user-ada", plan)
            if is_put_back:
                PLANS["user-ada"] = "B"
        kinds = [each.kind for each in sandbox.incidents(second or "test")]
        assert kinds == (["changed_since"] if is_put_back else [])
        assert is_put_back or PLANS["user-ada"] == "A"
