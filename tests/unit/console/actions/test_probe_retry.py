"""An operator's retry of an `unknown` incident: its result, its incident and how the ledger describes it."""

from contextlib import suppress
from dataclasses import replace

import pytest
from tests.unit.console.actions.lost_payments import Shop, on_incident

from amends.console.decisions.model import Action, BulkFilter, MemberState
from amends.console.notifier.incidents import shows_operator
from amends.console.views.event_text import describe_ledger_event
from amends.producers import Unconfirmed, workflow
from amends.schemas.commands import IncidentState
from amends.testing import Sandbox


@pytest.fixture
def shop(bench):
    shop = Shop(bench)
    shop.fail("a")
    return shop


def retry_in_bulk(service):
    return service.run(service.preview(Action.RETRY, BulkFilter(kind="unknown"), "ann").id, "ann", "why")


@pytest.mark.parametrize("is_incident_stale", [False, True])
def test_a_bulk_retry_is_judged_by_the_step_and_gives_the_probes_error(bench, shop, is_incident_stale):
    service = bench.service()
    bulk = retry_in_bulk(service)
    bench.pipeline.work(1)
    assert service.progress(bulk.id).members[0].state is MemberState.WRITTEN
    if is_incident_stale:  # without a console, the incidents are read before the ledger
        bench.stop_processor()
    bench.pipeline.work(300)
    (member,) = service.progress(bulk.id).members
    assert (member.state, member.note) == (MemberState.FAILED, "Failed again: builtins.ValueError: cannot tell")


def test_the_incident_stays_open_until_the_probe_settles_the_call(bench, shop):
    service = bench.service()
    (first,) = bench.open_incidents()
    service.perform(on_incident(Action.RETRY, first), "ann")
    for seconds in (1, 300):
        bench.pipeline.work(seconds)
        (incident,) = bench.open_incidents()
        assert incident.opened_at_ms == first.opened_at_ms
        assert shows_operator(incident)  # so its page does not escalate
    shop.is_up = True
    service.perform(on_incident(Action.RETRY, incident), "ann")
    bench.pipeline.work(60)
    closed = bench.incident(first.incident_id)
    assert (closed.state, closed.closed_by) == (IncidentState.CLOSED, "the outcome became known")


def test_a_success_that_waits_for_a_call_keeps_its_incident_through_failed_retries():
    shop = Shop(None)
    with Sandbox() as sandbox:
        with suppress(Unconfirmed), workflow("test"), pytest.raises(TimeoutError):
            shop.pay("a")
        sandbox.advance("10m")
        (first,) = sandbox.incidents()
        sandbox.decide(first, "retry")
        sandbox.advance("10m")
        (second,) = sandbox.incidents()
        assert second.opened_at_ms == first.opened_at_ms
        shop.is_up = True
        sandbox.decide(second, "retry")
        kinds = [each.kind for each in sandbox.incidents()]
        assert (sandbox.phase(), kinds) == ("SUCCEEDED", ["abandoned_call"])  # the program took the payment for failed


@pytest.mark.parametrize("is_probing", [False, True])
@pytest.mark.parametrize("action", [Action.MARK_ABSENT, Action.PRESENT, Action.MARK_UNDONE, Action.ACCEPT_LOSS])
def test_an_incident_names_the_operator_who_closed_it(bench, shop, action, is_probing):
    service = bench.service()
    if is_probing:
        service.perform(on_incident(Action.RETRY, *bench.open_incidents()), "ann")
        bench.pipeline.work(1)
    (incident,) = bench.open_incidents()
    assert service.perform(replace(on_incident(action, incident), evidence="the statement"), "bob").ok
    bench.pipeline.work(300)
    assert (bench.incident(incident.incident_id).closed_by, bench.open_incidents()) == ("bob", [])


def test_the_timeline_says_that_the_probe_is_asked(bench, shop):
    bench.service().perform(on_incident(Action.RETRY, *bench.open_incidents()), "ann")
    (event,) = bench.decisions()
    assert describe_ledger_event(event, {event.step_id: "shop.pay"})[1] == "shop.pay: ask the probe again (why)"
