"""What an operator has reverted by hand and marked as undone is not reverted again."""

from contextlib import suppress

import pytest

from amends.producers import workflow
from amends.schemas.commands import Phase
from amends.testing import Sandbox
from amends.tools import Absent, Present, Rejected, Step, StillThere, Undone, compensable, current_step, irreversible


@pytest.fixture
def box():
    with Sandbox() as sandbox:
        yield sandbox


class Shop:
    """Pays every refund that it is asked for, even a second one."""

    def __init__(self, *, verified=False):
        self.charges, self.refunds = {}, []

        @compensable("shop.charge", idempotency="neither")
        def charge(cents: int) -> int:
            return self.charges.setdefault(current_step().key, len(self.charges) + 1)

        @charge.undo(arguments={"number": "output"}, idempotency="neither", attempts=1)
        def refund(number: int) -> None:
            self.refunds.append(number)

        @charge.probe(settles_in="1s")
        def was_charged(step: Step) -> Present | Absent:
            return Present(output=self.charges[step.key]) if step.key in self.charges else Absent()

        if verified:

            @charge.verify
            def was_refunded(number: int) -> Undone | StillThere:
                return Undone() if number in self.refunds else StillThere()

        self.charge = charge

    def charge_twice(self, box):
        box.lose_answer(self.charge)
        with suppress(TimeoutError):
            self.charge(5)
        self.charge(5)


def revert(box, shop, number):
    box.settle()
    (incident,) = box.incidents()
    shop.refunds.append(number)
    box.decide(incident, "mark-undone")
    return incident


@pytest.mark.parametrize("number", [1, 2])
def test_a_rollback_asks_which_of_two_duplicates_was_reverted(box, number):
    shop = Shop()
    with workflow("test"):
        shop.charge_twice(box)
    assert revert(box, shop, number).kind == "duplicate_effect"
    box.roll_back()
    assert shop.refunds == [number]
    steps = list(dict.fromkeys(event.step_id for event in box.events() if getattr(event, "step_id", None)))
    for _ in steps:
        incident = box.incidents()[0]
        assert "may have been reverted by hand" in incident.detail
        box.decide(incident, "mark-undone" if incident.step_id == steps[number - 1] else "retry")
    assert (sorted(shop.refunds), box.phase()) == ([1, 2], Phase.COMPENSATED)


@pytest.mark.parametrize("number", [1, 2])
def test_the_rollback_of_a_parent_verifies_which_duplicate_was_reverted(box, number):
    shop = Shop(verified=True)
    with workflow("test"), workflow("child"):
        shop.charge_twice(box)
    revert(box, shop, number)
    box.roll_back()
    assert (sorted(shop.refunds), box.incidents(), box.phase()) == ([1, 2], [], Phase.COMPENSATED)


def test_a_resumed_workflow_gets_no_result_from_an_abandoned_call_that_was_reverted(box):
    @irreversible("desk.issue", idempotency="neither")
    def issue(seat: str) -> int:
        return 1

    @issue.probe(settles_in="1s")
    def was_issued(step: Step) -> Present | Absent:
        return Present(output=1)

    box.lose_answer(issue)
    with workflow("test", undo_abandoned=True), suppress(TimeoutError):
        issue("4A")
    box.settle()
    (incident,) = box.incidents()
    assert incident.kind == "abandoned_call"
    box.decide(incident, "mark-undone")
    assert [step.fate for step in box.status().steps] == ["undone"]
    with workflow("test", on_existing="resume"), pytest.raises(Rejected):
        issue("4A")


def test_duplicates_that_were_kept_are_both_undone(box):
    shop = Shop()
    with workflow("test"):
        shop.charge_twice(box)
    box.settle()
    box.decide(box.incidents()[0], "accept-loss")
    box.roll_back()
    assert (sorted(shop.refunds), box.incidents()) == ([1, 2], [])


@pytest.mark.parametrize("decision", ["mark-undone", "accept-loss"])
def test_the_sandbox_refuses_a_decision_on_a_parent_whose_child_has_an_incident(box, decision):
    shop = Shop()
    box.fail_undo(shop.charge)
    with box.failing_workflow(), workflow("child"):
        shop.charge(5)
    (parent,), (child,) = box.incidents("test"), box.incidents("child")
    with pytest.raises(ValueError, match=child.incident_id[:8]):
        box.decide(parent, decision)
    box.decide(child, "retry")
    assert (shop.refunds, box.incidents(), box.phase()) == ([1], [], Phase.COMPENSATED)
