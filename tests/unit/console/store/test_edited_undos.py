"""After an operator has edited an undo, every figure and sentence agrees with the shop's books."""

from __future__ import annotations

import dataclasses
import json
from collections import Counter
from decimal import Decimal

import pytest
from msgspec.structs import replace
from tests.support.action_bench import ActionBench
from tests.support.reports import in_sqlite, totals
from tests.support.workflow_trees import WorkflowTrees

from amends.console.decisions.model import Action, ActionRequest, BulkFilter, Outcome, Target
from amends.console.store.audit.entries import ResultEntry, parse_amounts
from amends.console.store.audit.tables import list_decisions, list_unpublished, store_results
from amends.console.views.undo_arguments import explain_references
from amends.producers import receipt, undo, workflow
from amends.schemas.payload.codec import encode_payload
from amends.schemas.payload.placeholders import EDITED_AT, ResultReference
from amends.testing import Sandbox
from amends.tools import KEY, NotUndone, StillThere, Undone, compensable

TAKES_AMOUNT = {"order": "input.order", "back": "input.cents", "unit": "input.currency"}


class Shop:
    """Keeps its books in cents."""

    def __init__(self, arguments=TAKES_AMOUNT):
        self.is_up, self.refunded, self.verified = False, Counter(), []
        money = {"amount": "input.cents", "currency": "input.currency", "amount_unit": "minor"}

        @compensable("till.charge", label="the payment", **money)
        def charge(order: str, cents: int = 10_000, currency: str = "EUR", fee: int = 10_000) -> str:
            return order

        @charge.undo(arguments=arguments, lane="shop", attempts=1, breaker_failures=0)
        def refund(order: str, back: int = 1, unit: str = "EUR", *, key: str = KEY):
            if not self.is_up:
                return NotUndone("the bank is closed")
            self.refunded[order] += int(back)
            return None

        @charge.verify
        def is_refunded(order: str, back: int = 1, unit: str = "EUR"):
            self.verified.append(back)
            return Undone() if self.refunded[order] == int(back) else StillThere()

        self.charge = charge


class Desk(ActionBench):
    """An operator's console."""

    def __init__(self, pipeline, store, shop):
        super().__init__(pipeline)
        self.store, self.shop, self.ledger = store, shop, WorkflowTrees(pipeline)

    def act(self, action, order, /, *, is_up=True, **given):
        self.shop.is_up = is_up
        (incident,) = self.open_incidents(order)
        arguments = json.dumps({"order": order, "unit": "EUR"} | given) if action == "edit-args" else None
        request = ActionRequest(Action(action), Target.INCIDENT, incident.incident_id, "agreed", arguments=arguments)
        request = dataclasses.replace(request, accept_risk=True)
        assert self.service().perform(request, "ann").outcome is Outcome.WRITTEN
        self.pipeline.work(10)
        self.store.ingest(self.ledger.records())

    def totals(self):
        return totals(self.store, self.pipeline.now_ms)


@in_sqlite
def test_the_totals_match_the_books_after_edited_failed_and_accepted_undos(pipeline, open_store):
    shop = Shop()
    desk = Desk(pipeline, open_store(), shop)
    for order in ("lowered", "retried", "accepted", "stuck", "same"):
        desk.fail(order, shop.charge)
    desk.act("edit-args", "retried", back=500, is_up=False)
    desk.act("edit-args", "accepted", back=700, is_up=False)
    desk.act("edit-args", "stuck", back=900, is_up=False)
    desk.act("accept-loss", "accepted")

    (incident,) = desk.open_incidents("retried")
    sends = "ann has changed the undo's arguments: it is for 5.00 EUR instead of 100.00 EUR, and leaves 95.00 EUR"
    offered = {each.action: each.consequence for each in desk.service().options(Target.INCIDENT, incident.incident_id)}
    assert sends in incident.detail
    assert offered[Action.RETRY].startswith("Runs the undo of till.charge again.")
    assert sends in offered[Action.RETRY]
    assert "100.00 EUR" in offered[Action.ACCEPT_LOSS]
    for action, total in ((Action.RETRY, 5), (Action.ACCEPT_LOSS, 100)):
        preview = desk.service().preview(action, BulkFilter(incident_ids=(incident.incident_id,)), "ann")
        assert Decimal(preview.totals["EUR"]) == total

    desk.act("retry", "retried")
    desk.act("edit-args", "lowered", back=1_000)
    assert shop.verified[-1] == 1_000
    desk.act("edit-args", "same", back=10_000)
    assert shop.refunded == {"retried": 500, "lowered": 1_000, "same": 10_000}
    assert desk.totals() == {"recovered EUR": 115, "lost EUR": 285, "at_risk EUR": 100}

    detail = desk.store.workflow("lowered")
    assert json.loads(detail.steps[0].undo_arguments.text)["back"] == 1_000
    assert detail.steps[0].fate == "undone for 10.00 EUR instead of 100.00 EUR"
    assert list(map(str, detail.case.amounts.undone + detail.case.amounts.lost)) == ["10.00 EUR", "90.00 EUR"]
    with desk.store.database.reading() as db:
        decided = list_decisions(db, "workflow_id IN ('retried', 'accepted') ORDER BY offset")
    amounts = [(each.action, parse_amounts(each.amounts)[0].amount) for each in decided]
    assert amounts == [("edit_args", 5), ("edit_args", 7), ("accept_loss", 100), ("retry", 5)]


@in_sqlite
@pytest.mark.parametrize(
    ("arguments", "edit", "expected"),
    [
        (TAKES_AMOUNT, {"back": 12_000}, {"recovered EUR": 120}),
        (TAKES_AMOUNT, {"back": "1000"}, {"recovered EUR": 10, "lost EUR": 90}),
        ({"order": "output", "unit": "input.currency"}, {"order": "ch_1042"}, {"recovered EUR": 100}),
        ({"order": "output", "unit": "input.currency"}, {"unit": "1000"}, {"unconfirmed EUR": 100}),
        (TAKES_AMOUNT, {}, {"unconfirmed EUR": 100}),
        (TAKES_AMOUNT, {"back": -1_000}, {"unconfirmed EUR": 100}),
        (TAKES_AMOUNT, {"back": 1_000, "unit": "USD"}, {"unconfirmed EUR": 100}),
        (TAKES_AMOUNT | {"back": "input.fee"}, {"back": 1_000}, {"unconfirmed EUR": 100}),
        (TAKES_AMOUNT | {"back": "input.fee"}, {"back": 10_000}, {"recovered EUR": 100}),
    ],
)
def test_only_the_declared_argument_is_the_amount(pipeline, open_store, arguments, edit, expected):
    shop = Shop(arguments)
    desk = Desk(pipeline, open_store(), shop)
    desk.fail("order", shop.charge)
    desk.act("edit-args", "order", **edit)
    assert desk.totals() == expected
    assert ("cannot tell how much" in desk.store.workflow("order").steps[0].edit) == ("unconfirmed EUR" in expected)


@in_sqlite
@pytest.mark.parametrize(("cents", "text"), [(1_000, "10.00"), (10_000, "100.00"), (10_001, "100.01")])
def test_an_edit_confirms_what_it_sends_and_more_than_the_call_is_a_risk(pipeline, open_store, cents, text):
    shop = Shop()
    desk = Desk(pipeline, open_store(), shop)
    desk.fail("order", shop.charge)
    shop.is_up = True
    (incident,) = desk.open_incidents("order")
    offered = {each.action: each for each in desk.service().options(Target.INCIDENT, incident.incident_id)}
    assert [each.required for each in offered[Action.EDIT_ARGS].inputs if each.name == "accept_risk"] == [False]
    arguments = json.dumps({"order": "order", "back": cents, "unit": "EUR"})
    request = ActionRequest(Action.EDIT_ARGS, Target.INCIDENT, incident.incident_id, "agreed", arguments=arguments)
    result = desk.service().perform(request, "ann")
    pipeline.work(10)
    if cents > 10_000:
        assert (result.outcome, text in result.message, shop.refunded) == (Outcome.REFUSED, True, {})
        result = desk.service().perform(dataclasses.replace(request, accept_risk=True), "ann")
        pipeline.work(10)
    assert "till.charge with the arguments" in result.message
    assert f"The undo is for {text} EUR, and the call was for 100.00 EUR." in result.message
    assert shop.refunded == {"order": cents}


@in_sqlite
def test_a_refund_by_hand_after_a_refused_edit_is_whole(pipeline, open_store):
    shop = Shop()
    desk = Desk(pipeline, open_store(), shop)
    desk.fail("order", shop.charge)
    desk.act("edit-args", "order", back=1_000, is_up=False)
    desk.act("mark-undone", "order")
    assert desk.totals() == {"recovered EUR": 100}


@in_sqlite
def test_the_undivided_entry_of_an_older_console_does_not_count_again(pipeline, open_store):
    shop = Shop()
    desk = Desk(pipeline, open_store(), shop)
    desk.fail("order", shop.charge)
    desk.act("edit-args", "order", back=1_000)
    with desk.store.database.reading() as db:
        entries = [each for each in list_unpublished(db, pipeline.now_ms, 9) if isinstance(each, ResultEntry)]
    (recovered,) = [each for each in entries if each.result == "recovered"]
    closed_at = pipeline.partition.workflow("order").steps[0].undo.over_offset
    with desk.store.database.writing() as db:
        store_results(db, [replace(recovered, amount="100", version=closed_at)], is_published=True)
    assert desk.totals() == {"recovered EUR": 10, "lost EUR": 90}


@pytest.mark.parametrize(
    ("cents", "text"),
    [(1_000, "Undone with changes by our staff, so a part may remain: the payment."), (10_000, "Undone: the payment.")],
)
def test_the_customers_receipt_says_whether_all_came_back(cents, text):
    with Sandbox() as sandbox:
        shop = Shop()
        with workflow("order", undo_for="1h"):
            shop.charge("order")
        undo("order")
        shop.is_up = True
        (incident,) = sandbox.incidents()
        sandbox.decide(incident, "edit-args", arguments={"order": "order", "back": cents, "unit": "EUR"})
        shown = receipt("order")
    assert (shown.text(), shown.is_undone) == (text, shop.refunded["order"] == 10_000)


def test_a_reference_is_not_shown_as_the_value():
    shown = explain_references(encode_payload({"ids": ResultReference(5_000, "digest"), "list": "a"}))
    assert json.loads(shown) == {"ids": "(not shown: 5,000 bytes from the call's result)", "list": "a"}
    assert b"decision at ledger offset 7" in explain_references(encode_payload({EDITED_AT: 7}))
