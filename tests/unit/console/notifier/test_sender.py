"""Which pages the notifier sends and when, with a fake clock, in-memory topics and a list as the sink."""

from __future__ import annotations

from dataclasses import replace

import pytest
from hypothesis import given
from hypothesis import strategies as st
from tests.support.notifier import GAP_MS, STALL_MS, Killed, Notifier, incident_record, kill
from tests.support.pager import closed, opened
from tests.support.partition_ledger import Ledger, contract_of

from amends.console.notifier.backoff import (
    PAUSE_CAP_MS,
    REFUSED_AGAIN_MS,
    classify_http_status,
)
from amends.console.notifier.health import render_notifier_metrics
from amends.console.notifier.templates import page_text
from amends.processors.throttling import circuit_breaker
from amends.schemas.commands import Incident
from amends.schemas.facts import Decision, Party, UndoStatus, WorkflowStatus
from amends.schemas.serialization.codec import encode

A, B = opened("a"), opened("b")


# --- what the topic holds ---------------------------------------------------------------------------------------------


@pytest.mark.failure_case("C24")
def test_a_dead_undo_is_one_page_that_names_the_command_and_is_resolved_by_the_decision() -> None:
    ledger = Ledger()
    ledger.start()
    ledger.did("charge", contract_of("charge", attempts_max=1))
    ledger.report(WorkflowStatus.FAILED)
    ledger.undo("charge", UndoStatus.STARTED)
    ledger.undo("charge", UndoStatus.FAILED)
    ledger.wait(600_000)
    ledger.resolve("charge", Decision.MARK_UNDONE, writer=Party.PERSON)
    notifier = Notifier()
    notifier.hears(*ledger.of(Incident), *ledger.of(Incident))
    trigger, resolve = (page for _, page in notifier.asked)
    assert f"amends incidents resolve {trigger.incident.incident_id[:8]} --decision" in page_text(trigger)
    assert f"amends workflows show {trigger.incident.workflow_id}" in page_text(trigger)
    assert not resolve.triggers


def test_a_first_start_pages_for_open_incidents_and_not_for_closed_ones() -> None:
    assert Notifier(A, B, closed(A), A).work() == ["+b1"]


def test_an_incident_that_changes_while_it_is_open_is_not_paged_again() -> None:
    assert Notifier().hears(A, A, replace(A, version=2, folded_to=15)) == ["+a1"]


@pytest.mark.parametrize("between", [[closed(A)], []], ids=["seen", "compacted away"])
def test_an_incident_that_closed_and_opened_again_is_a_new_page(between: list[Incident]) -> None:
    assert Notifier().hears(A, *between, opened("a", 30)) == ["+a1", "-a1", "+a2"]


def test_a_stale_record_neither_reopens_nor_resolves() -> None:
    notifier = Notifier()
    assert notifier.hears(A, closed(A), A) == ["+a1", "-a1"]
    assert notifier.hears(opened("a", 30), closed(A), A) == ["+a2"]


def test_a_stale_record_that_survived_compaction_sends_no_page() -> None:
    notifier = Notifier(A, closed(A), A)
    notifier.compact()
    notifier.start()
    assert notifier.work() == []


def test_a_page_that_waits_is_not_lost_where_compaction_has_left_a_stale_record_alone() -> None:
    notifier = Notifier(opened("a", 30), closed(A))
    notifier.compact()
    notifier.start()
    assert notifier.work() == ["+a1"]


LIFE = (A, closed(A), opened("a", 30), closed(opened("a", 30), 40), opened("a", 50))


@pytest.mark.failure_case("C36")
@given(st.lists(st.sampled_from(["next", "next", "compact", "start", "work", "down", "up", 0, 1, 2, 3]), max_size=40))
def test_pages_stay_ordered_and_match_the_incident_despite_repeats_compaction_and_restarts(
    happenings: list[str | int],
) -> None:
    notifier, position = Notifier(LIFE[0]), 0
    for what in happenings:
        match what:
            case "next":
                position = min(position + 1, len(LIFE) - 1)
                notifier.write("a", encode(LIFE[position]))
            case int():
                notifier.write("a", encode(LIFE[min(what, position)]))
            case "down":
                notifier.answers = lambda _: classify_http_status(503)
            case "up":
                notifier.answers = lambda _: classify_http_status(202)
            case _:
                getattr(notifier, what)()
    notifier.answers = lambda _: classify_http_status(202)
    notifier.work()
    assert notifier.told == [word for word in ("+a1", "-a1", "+a2", "-a2", "+a3") if word in notifier.told]
    triggered = [page for _, page in notifier.asked[-1:] if page.triggers]
    assert [page.opened_at_ms for page in triggered] == ([] if position % 2 else [LIFE[position].opened_at_ms])
    assert all(word.replace("+", "-") in notifier.told for word in notifier.told[:-1])


def test_an_incident_that_is_deleted_from_the_topic_is_resolved() -> None:
    notifier = Notifier()
    notifier.hears(A)
    notifier.write("a", None)
    assert notifier.work() == ["-a1"]


def test_an_unreadable_record_blocks_no_other_and_is_reported_until_it_is_replaced() -> None:
    notifier = Notifier()
    notifier.write("a", b"of a newer version")
    assert notifier.hears(B) == ["+b1"]
    assert "incident a cannot be read" in notifier.health().reason
    assert notifier.hears(A) == ["+a1"]
    assert notifier.health().healthy


# --- breakers ---------------------------------------------------------------------------------------------------------


def breaker(partition: int, opened_at_ms: int, pauses: int, *, mended_by: str = "") -> Incident:
    state = circuit_breaker.Breaker(opened_at_ms=opened_at_ms, pauses=pauses, mended_by=mended_by)
    incident = circuit_breaker.build_breaker_incident("charge", "default", state, 3, partition, opened_at_ms + 30_000)
    return replace(incident, incident_id="t")


def took(partition: int, at_ms: int, pauses: int) -> Incident:
    state = circuit_breaker.after_success(circuit_breaker.Breaker(opened_at_ms=1, announced=pauses), at_ms)
    return replace(
        circuit_breaker.build_breaker_incident("charge", "default", state, 0, partition, at_ms), incident_id="t"
    )


def test_the_breakers_of_one_tool_are_one_page_until_the_last_has_closed() -> None:
    notifier = Notifier()
    assert notifier.hears(breaker(0, 100, 5), breaker(1, 200, 5), breaker(0, 100, 6), took(0, 900, 6)) == ["+t1"]
    assert notifier.hears(took(1, 950, 5), breaker(1, 200, 6)) == ["-t1"]


def test_the_next_outage_of_a_tool_is_paged_though_its_version_is_lower_and_no_stale_end_resolves_it() -> None:
    first = (breaker(0, 100, 9), took(0, 900, 9))
    assert Notifier().hears(*first, breaker(0, 5_000, 5), *first) == ["+t1", "-t1", "+t2"]


def test_a_tool_that_keeps_failing_after_a_breaker_reset_is_paged_again() -> None:
    mended = breaker(0, 100, 5, mended_by="ann")
    assert Notifier().hears(breaker(0, 100, 5), mended, breaker(0, 100, 6), mended) == ["+t1", "-t1", "+t2"]


def test_a_breaker_whose_end_was_compacted_away_does_not_keep_its_page_open() -> None:
    notifier = Notifier()
    notifier.hears(breaker(0, 100, 5), breaker(1, 200, 5))
    notifier.topic += [incident_record("t", encode(took(partition, 900, 5))) for partition in (0, 1)]
    notifier.compact()
    notifier.start()
    assert notifier.work() == ["-t1"]


# --- what the sink does -----------------------------------------------------------------------------------------------


@pytest.mark.failure_case("C36")
def test_while_a_sink_is_down_pages_wait_and_then_each_is_sent_once() -> None:
    notifier = Notifier(A, B)
    notifier.answers = lambda _: classify_http_status(503)
    notifier.work(3_600_000)
    assert len(notifier.asked) < 10 + 3_600_000 // PAUSE_CAP_MS
    seen = notifier.health()
    assert (seen.healthy, seen.waits) == (False, True)
    assert seen.reason == "sink: requests have been failing for 3600 s (HTTP 503) and pages are pending"
    notifier.start()
    notifier.answers = lambda _: classify_http_status(202)
    assert sorted(notifier.work()) == ["+a1", "+b1"]
    assert notifier.health().healthy
    notifier.start()
    assert notifier.work() == []


@pytest.mark.failure_case("C36")
@pytest.mark.parametrize(("meanwhile", "then"), [([], ["+a1"]), ([closed(A)], ["-a1"])])
def test_a_page_that_was_under_way_at_a_kill_is_sent_again_as_the_same_or_resolved(
    meanwhile: list[Incident], then: list[str]
) -> None:
    notifier = Notifier(A)
    notifier.answers = kill
    with pytest.raises(Killed):
        notifier.work()
    notifier.answers = lambda _: classify_http_status(202)
    notifier.topic += [incident_record("a", encode(each)) for each in meanwhile]
    notifier.compact()
    notifier.start()
    assert notifier.work() == then


def test_a_notifier_that_waited_for_kafka_checks_that_it_still_owns_the_page_before_sending() -> None:
    notifier = Notifier(A)
    notifier.keeping_ms = 60_000
    notifier.sender.deliver()
    assert notifier.asked == []
    assert notifier.work() == ["+a1"]


@pytest.mark.failure_case("C36")
@pytest.mark.parametrize("status", [400, 500])
def test_a_page_that_a_sink_never_takes_holds_up_no_other_and_is_not_dropped(status: int) -> None:
    notifier = Notifier(A, B)
    notifier.answers = lambda page: classify_http_status(status if page.incident == A else 202)
    assert notifier.work() == ["+b1"]
    assert not notifier.health().healthy
    notifier.answers = lambda _: classify_http_status(202)
    notifier.now_ms += REFUSED_AGAIN_MS
    assert notifier.work() == ["+a1"]
    assert notifier.health().healthy


def test_a_page_that_was_refused_is_named_in_the_log_and_counted(caplog: pytest.LogCaptureFixture) -> None:
    notifier = Notifier(A)
    notifier.answers = lambda _: classify_http_status(400)
    notifier.work()
    assert "the page of incident a: rejected (HTTP 400)" in caplog.text
    lines = render_notifier_metrics([notifier.sender]).decode().splitlines()
    assert 'amends_notifier_pages_refused{sink="sink"} 1' in lines
    assert 'amends_notifier_requests_total{sink="sink",verdict="refused"} 1' in lines


def test_two_thousand_incidents_are_each_paged_once_and_no_faster_than_the_sink_allows() -> None:
    notifier = Notifier(*(opened(f"{number}") for number in range(2_000)))
    notifier.answers = lambda _: (
        classify_http_status(202) if len(notifier.asked) % 100 else classify_http_status(429, 90_000)
    )
    assert len(notifier.work(86_400_000)) == 2_000 == len({page.incident.incident_id for _, page in notifier.asked})
    times = [at_ms for at_ms, _ in notifier.asked]
    for count in range(1, len(times)):
        assert times[count] - times[count - 1] == (GAP_MS if count % 100 else 90_000)


@pytest.mark.parametrize("other", [replace(A, kind="unknown"), replace(A, tool_name="refund"), replace(A, lane="crm")])
def test_a_flood_of_incidents_holds_up_none_of_another_kind_tool_or_lane(other: Incident) -> None:
    notifier = Notifier(*(opened(f"{number}", tool="charge") for number in range(100)), other)
    assert "+a1" in notifier.work(2 * GAP_MS)


def test_a_flood_of_causes_holds_up_none_of_another_kind() -> None:
    notifier = Notifier(*(opened(f"{number}") for number in range(100)), replace(A, kind="unknown"))
    assert "+a1" in notifier.work(2 * GAP_MS)


def test_a_flood_of_resolutions_delays_no_new_incident() -> None:
    flood = [opened(f"{number}") for number in range(100)]
    notifier = Notifier(*flood)
    notifier.work()
    for incident in (*map(closed, flood), A):
        notifier.write(incident.incident_id, encode(incident))
    assert "+a1" in notifier.work(2 * GAP_MS)


def test_a_page_that_was_refused_is_tried_again_though_others_wait_all_the_time() -> None:
    notifier = Notifier(A, B)
    notifier.answers = lambda page: classify_http_status(400 if page.incident == A else 500)
    notifier.work()
    notifier.answers = lambda page: classify_http_status(202 if page.incident == A else 500)
    assert notifier.work(REFUSED_AGAIN_MS) == ["+a1"]


def test_a_flood_of_refused_pages_holds_up_no_new_one() -> None:
    notifier = Notifier(*(opened(f"{number}") for number in range(100)))
    notifier.answers = lambda page: classify_http_status(202 if page.incident == A else 400)
    notifier.work(2 * REFUSED_AGAIN_MS)
    notifier.write("a", encode(A))
    assert notifier.work(2 * GAP_MS) == ["+a1"]


@pytest.mark.parametrize(("trouble", "waits"), [("", False), ("Kafka is away", True)])
def test_a_stalled_loop_is_unhealthy_and_needs_a_restart_unless_it_waits_for_kafka(trouble: str, waits: bool) -> None:
    notifier = Notifier()
    notifier.now_ms, notifier.problem = STALL_MS, trouble
    assert (notifier.health().healthy, notifier.health().waits) == (False, waits)
