"""Bulk actions, judged by the refunds that a service pays."""

import pytest

from amends.console.decisions.incidents import Refused
from amends.console.decisions.model import Action, ActionRequest, BulkFilter, Target
from amends.kafka.errors import MaybeWritten, NotWritten
from amends.producers import workflow
from amends.tools import NotUndone, compensable

HOUR_MS = 3_600_000


def retry_everything(bench, **wanted):
    service = bench.service()
    bench.bank.mode = "up"
    bulk = service.run(service.preview(Action.RETRY, BulkFilter(**wanted), "ann").id, "ann", "it is back")
    bench.pipeline.work(20)
    return service.progress(bulk.id)


def states(bulk):
    return {member.workflow_id: member.state.value for member in bulk.members}


def test_a_preview_counts_and_adds_up_and_writes_nothing(bench):
    charge, other = bench.bank.tool("shop.charge"), bench.bank.tool("shop.other")
    for order, amount, currency in [("a", 10, "EUR"), ("b", 15, "EUR"), ("c", 7, "USD")]:
        bench.fail(order, charge, amount, currency)
    bench.fail("d", other)
    bulk = bench.service().preview(Action.RETRY, BulkFilter(tool="shop.charge"), "ann")
    assert (bulk.count, bulk.totals, bulk.finished) == (3, {"EUR": "25", "USD": "7"}, False)
    assert bench.decisions() == []


@pytest.mark.parametrize(
    ("declared", "outage", "waited_ms", "state"),
    [
        ({}, "down", 0, "done"),
        ({}, "drop", 0, "skipped"),
        ({"keyed": True}, "drop", 0, "done"),
        ({"keyed": True}, "drop", HOUR_MS - 45_000, "skipped"),
        ({"keyed": True}, "drop", 2 * HOUR_MS, "skipped"),
        ({"keyed": True}, "down", 2 * HOUR_MS, "done"),
        ({"verify": True}, "drop", 2 * HOUR_MS, "done"),
    ],
    ids=["refused", "no key", "key", "key expiring", "key expired", "refused long ago", "verify"],
)
def test_a_bulk_retry_pays_each_refund_exactly_once(bench, declared, outage, waited_ms, state):
    bench.bank.mode = outage
    bench.fail("a", bench.bank.tool("shop.charge", **declared))
    bench.pipeline.pass_by(waited_ms)
    bulk = retry_everything(bench)
    assert (states(bulk), bench.bank.refunds["a"], bulk.finished) == ({"a": state}, 1, True)
    assert ("twice" in bulk.members[0].note) == (state == "skipped")


def test_a_key_does_not_become_fresh_because_it_was_retried_after_it_expired(bench):
    bench.bank.mode = "drop"
    incident = bench.fail("a", bench.bank.tool("shop.charge", keyed=True))
    bench.pipeline.pass_by(2 * HOUR_MS)
    bench.bank.mode = "down"
    risky = ActionRequest(Action.RETRY, Target.INCIDENT, incident.incident_id, "checked", accept_risk=True)
    assert bench.service().perform(risky, "bob").ok
    bench.pipeline.work(10)
    assert (states(retry_everything(bench)), bench.bank.refunds["a"]) == ({"a": "skipped"}, 1)


def test_a_key_that_expires_between_preview_and_run_is_skipped(bench):
    bench.bank.mode = "drop"
    bench.fail("a", bench.bank.tool("shop.charge", keyed=True))
    service = bench.service()
    preview = service.preview(Action.RETRY, BulkFilter(), "ann")
    bench.pipeline.pass_by(2 * HOUR_MS)
    assert (preview.count, states(service.run(preview.id, "ann", "back"))) == (1, {"a": "skipped"})
    assert bench.decisions() == []


def test_an_undo_that_would_revert_a_later_call_is_skipped(bench, work_while_agents_wait):
    held, is_up = set(), [False]

    @compensable("shop.hold", idempotency="natural", duplicates="allow")
    def hold(seat: str) -> None:
        held.add(seat)

    @hold.undo(arguments={"seat": "input.seat"}, idempotency="natural", commutes=True, lane="shop", attempts=1)
    def release(seat: str):
        return held.discard(seat) if is_up[0] else NotUndone("down")

    bench.pipeline.tools.add(hold)
    with workflow("a") as scope:
        scope.savepoint("start")
        hold("12A")
        scope.undo_to("start")
        hold("12A")
    is_up[0] = True
    retry_everything(bench)  # the processor now sees that the undo would release the second hold, and stops it
    (member,) = retry_everything(bench).members
    assert (member.state, held) == ("skipped", {"12A"})
    assert "made again" in member.note


def test_an_undo_past_its_window_is_left_to_an_individual_decision(bench):
    charge = bench.bank.tool("shop.charge", window="1m")
    with bench.pipeline.failing(charge, id="a"):
        charge("a")
        bench.pipeline.pass_by(120_000)
    assert (states(retry_everything(bench)), bench.bank.refunds["a"]) == ({"a": "skipped"}, 0)


@pytest.mark.failure_case("C32")
def test_members_are_frozen_and_those_decided_since_are_listed(bench):
    charge, service = bench.bank.tool("shop.charge"), bench.service()
    first = bench.fail("a", charge)
    bench.fail("b", charge)
    preview = service.preview(Action.RETRY, BulkFilter(), "ann")
    bench.fail("later", charge)
    service.perform(ActionRequest(Action.MARK_UNDONE, Target.INCIDENT, first.incident_id, "by hand"), "bob")
    bench.bank.mode = "up"
    bulk = service.run(preview.id, "ann", "back")
    assert (states(bulk), bulk.finished) == ({"a": "skipped", "b": "written"}, False)
    assert "bob" in bulk.members[0].note
    bench.pipeline.work(5)
    assert (service.progress(bulk.id).states, bench.bank.refunds) == ({"skipped": 1, "done": 1}, {"b": 1})


def test_a_preview_runs_once_even_if_its_undos_fail_again(bench):
    bench.fail("a", bench.bank.tool("shop.charge"))
    service, other = bench.service(), bench.service()
    preview, others = (each.preview(Action.RETRY, BulkFilter(), "ann") for each in (service, other))
    service.run(preview.id, "ann", "back")
    bench.pipeline.work(5)
    written = bench.decisions()
    again = service.run(preview.id, "bob", "back")
    assert (states(again), again.finished) == ({"a": "failed"}, True)
    assert "ann has already run" in again.message
    assert "503" in again.members[0].note
    assert "ann acted first" in other.run(others.id, "bob", "back").members[0].note
    assert bench.decisions() == written


@pytest.mark.parametrize(
    ("error", "lands", "state"),
    [(NotWritten, False, "not-written"), (MaybeWritten, False, "maybe-written"), (MaybeWritten, True, "maybe-written")],
)
def test_a_run_whose_write_failed_says_so_and_can_be_repeated(bench, error, lands, state):
    bench.fail("a", bench.bank.tool("shop.charge"))
    service, bench.bank.mode, bench.failure = bench.service(), "up", (error("timed out"), lands)
    preview = service.preview(Action.RETRY, BulkFilter(), "ann")
    assert states(service.run(preview.id, "ann", "back")) == {"a": state}
    service.run(preview.id, "ann", "back")
    bench.pipeline.work(5)
    assert (states(service.progress(preview.id)), bench.bank.refunds["a"]) == ({"a": "done"}, 1)


@pytest.mark.parametrize(("action", "phase"), [("accept-loss", "CLOSED_WITH_LOSS"), ("mark-undone", "COMPENSATED")])
def test_closing_in_bulk_follows_the_filter_and_sends_nothing(bench, action, phase):
    charge, service = bench.bank.tool("shop.charge"), bench.service()
    bench.pipeline.tools.add(charge)
    for order, tenant in [("old", "acme"), ("other", "globex"), ("new", "acme")]:
        bench.pipeline.pass_by(HOUR_MS)
        with pytest.raises(KeyError), workflow(order, tenant=tenant):
            {}[charge(order)]
        bench.pipeline.work(1)
    wanted = BulkFilter(tenant="acme", error="service UNAVAILABLE", before_ms=bench.pipeline.now_ms - 60_000)
    bulk = service.run(service.preview(Action(action), wanted, "ann").id, "ann", "agreed")
    assert states(service.progress(bulk.id)) == {"old": "done"}
    assert [bench.pipeline.phase(order) for order in ("old", "other", "new")] == [phase, "TURNED", "TURNED"]


def test_two_operators_can_both_run_a_bulk_retry_under_the_two_person_rule(bench):
    bench.fail("a", bench.bank.tool("shop.charge", call={"second_person": ["retry"]}))
    assert states(retry_everything(bench)) == {"a": "needs-second"}
    assert (states(retry_everything(bench)), bench.bank.refunds["a"]) == ({"a": "skipped"}, 0)
    service = bench.service()
    service.run(service.preview(Action.RETRY, BulkFilter(), "bob").id, "bob", "agreed")
    bench.pipeline.work(5)
    assert bench.bank.refunds["a"] == 1


def test_containing_an_agent_undoes_only_its_workflows(bench):
    charge, service, bench.bank.mode = bench.bank.tool("shop.charge"), bench.service(), "up"
    bench.pipeline.tools.add(charge)
    for order, agent in [("a", "rogue"), ("b", "good")]:
        with workflow(order, agent=agent):
            charge(order)
    bulk = service.run(service.preview(Action.UNDO, BulkFilter(agent="rogue"), "ann").id, "ann", "bad prompt")
    bench.pipeline.work(5)
    assert (states(service.progress(bulk.id)), bench.bank.refunds) == ({"a": "done"}, {"a": 1})


@pytest.mark.parametrize("action", [Action.APPROVE, Action.EDIT_ARGS, Action.UNDO])
def test_unsafe_bulk_actions_are_refused(bench, action):
    with pytest.raises(Refused):
        bench.service().preview(action, BulkFilter(), "ann")
