"""One page for each cause, its escalation, and the pages that 0.2.0 left open."""

from __future__ import annotations

import json
from dataclasses import replace

import pytest
from tests.support.notifier import Killed, Notifier, incident_record, kill
from tests.support.pager import WEBHOOK_SECRET, closed, opened

from amends.console.notifier import backlog
from amends.console.notifier.backoff import classify_http_status
from amends.console.notifier.page import Page, PagePolicy, PageStage
from amends.console.notifier.settings import NotifierSettings
from amends.console.notifier.sinks import page_dedup_key
from amends.schemas.serialization.codec import encode

MINUTE = 60_000
POLICY = PagePolicy(group_wait_ms=10_000, escalate_after_ms=15 * MINUTE, escalations_max=1)
HOUR = 60 * MINUTE


def refund(name, at=10):
    return replace(opened(name, at, tool="refund"), workflow_id=name, attributes={"amount": "25.50", "currency": "EUR"})


def healed(incident, at=20):
    return replace(closed(incident, at), closed_by="the undo succeeded", attributes=incident.attributes)


def acknowledgement(incident, at):
    return replace(incident, folded_to=at, attributes={"acknowledged_by": "ann"})


def while_down(notifier, *incidents, compacts=True):
    notifier.topic += [incident_record(each.incident_id, encode(each)) for each in incidents]
    if compacts:
        notifier.compact()
    notifier.start()


def stored_by_0_2_0(notifier, *incidents):
    for each in incidents:
        notifier.kept[each.incident_id] = (encode(each), f"triggered 1 {each.opened_at_ms}".encode())
    notifier.start()


A, B, C = refund("a", 10), refund("b", 12), refund("c", 14)


def test_incidents_that_trickle_in_over_restarts_are_one_page_until_the_last_closes():
    notifier, refunds = Notifier(), [A, *(refund(f"r{number}", 11 + number) for number in range(39))]
    for incident in refunds:
        notifier.hears(incident)
        while_down(notifier)
    for number, incident in enumerate(refunds[:-1]):
        notifier.hears(closed(incident, 100 + number))
        while_down(notifier)
    notifier.work()
    assert notifier.told == ["+a1"]
    assert notifier.hears(replace(closed(refunds[-1], 200), closed_by="bob")) == ["-a1"]
    assert (notifier.asked[-1][1].incident.closed_by, notifier.asked[-1][1].incident.closed_at_ms) == ("bob", 200_000)
    assert notifier.hears(refund("b", 300)) == ["+b1"]


@pytest.mark.parametrize(
    ("meanwhile", "then"),
    [
        ([B, closed(A, 20)], []),
        ([B, closed(A, 20), refund("c", 25), closed(B, 30)], []),
        ([closed(A, 20), refund("b", 30)], ["-a1", "+b1"]),
        ([closed(A, 20), closed(refund("b", 30), 50), refund("c", 40)], ["-a1", "+c1"]),
    ],
)
def test_a_notifier_that_was_down_tells_one_outage_from_two(meanwhile, then):
    notifier = Notifier(A)
    notifier.work()
    while_down(notifier, *meanwhile)
    assert notifier.work() == then


def test_the_first_page_waits_briefly_however_many_incidents_follow():
    notifier = Notifier(A, policy=POLICY)
    for number in range(9):
        assert notifier.work(1_000) == []
        notifier.write(f"r{number}", encode(refund(f"r{number}", 11)))
    assert notifier.work(1_000) == ["+a1"]
    assert notifier.asked[0][1].impact.workflows == 10


def test_a_page_names_the_workflows_the_amount_the_console_and_the_runbook():
    dollars = replace(C, attributes={"amount": "1000", "currency": "USD"})
    notifier = Notifier(*(replace(each, tool_name="pay & bär", lane="x") for each in (B, A, dollars)))
    notifier.work()
    settings = NotifierSettings(
        pagerduty_routing_key="k",
        webhook_url="https://w.example",
        webhook_secret=WEBHOOK_SECRET,
        slack_url="https://s.example",
        console_url="https://ops.example/",
    )
    pagerduty, webhook, slack = (json.loads(sink.request(notifier.asked[0][1], 0).body) for sink in settings.sinks("s"))
    link = "https://ops.example/incidents?kind=undo_failed&tool=pay%20%26%20b%C3%A4r&lane=x"
    data = webhook["data"]
    assert data["title"] == "51.00 EUR + 1,000.00 USD at stake. 3 incidents, such as: charge of a: undo failed"
    assert (data["key"], data["incident_id"], data["workflows"], data["url"]) == ("s-a-1-10000", "a", 3, link)
    assert data["amounts"] == [{"amount": "51.00", "currency": "EUR"}, {"amount": "1000", "currency": "USD"}]
    assert [each["href"] for each in pagerduty["links"]] == [link, "https://ops.example/runbook#undo_failed"]
    for words in ("3 workflows", link.replace("&", "&amp;"), "/runbook#undo_failed", "amends incidents acknowledge a"):
        assert words in slack["text"]


def test_the_partitions_of_an_unserved_lane_are_one_page_that_adds_their_workflows():
    first = replace(A, kind="lane_unserved", workflow_id="", attributes={"waiting": "3"})
    second = replace(first, partition=1, opened_at_ms=15_000)
    notifier = Notifier(first, second)
    assert notifier.work() == ["+a1"]
    assert notifier.asked[0][1].impact.workflows == 6
    assert notifier.hears(healed(first)) == []
    assert notifier.hears(healed(second)) == ["-a1"]


def test_an_unreadable_record_of_no_workflow_silences_no_later_one_and_does_not_escalate():
    first, second, later = (
        replace(refund(name, at), kind="unreadable", workflow_id="")
        for name, at in (("a", 10), ("b", 11), ("c", 9_000))
    )
    notifier = Notifier(first, second, policy=POLICY)
    assert notifier.work(HOUR) == ["+a1"]
    assert notifier.hears(replace(refund("d", 12), kind="unreadable"), later) == ["+d1", "+c1"]


def test_a_page_outlasts_a_restart_after_its_first_incident_was_retried_and_failed_again():
    notifier = Notifier(A, B, policy=POLICY)
    notifier.work(MINUTE)
    notifier.hears(healed(A), refund("a", 30))
    notifier.work(HOUR)
    while_down(notifier)
    notifier.work(HOUR)
    assert notifier.told == ["+a1", "!a1"]


def test_a_pause_sends_no_page():
    assert Notifier(replace(A, kind="paused")).work() == []


def test_a_stored_page_whose_incident_has_left_the_topic_does_not_silence_its_cause():
    notifier = Notifier(A)
    notifier.work()
    notifier.topic.clear()
    while_down(notifier, refund("b", 30))
    assert sorted(notifier.work()) == ["+b1", "-a1"]


def test_closed_incidents_are_evicted_but_an_open_page_is_not(monkeypatch):
    monkeypatch.setattr(backlog, "CLOSED_MAX", 10)
    notifier = Notifier(A, B)
    notifier.work()
    notifier.hears(closed(A))
    for number in range(100):
        notifier.hears(other := opened(f"{number}"), closed(other))
    for _ in range(2):
        assert len(notifier.sender.backlog.incidents) == 12
        while_down(notifier, compacts=False)
    assert notifier.hears(closed(B, 30)) == ["-a1"]


# --- escalation -------------------------------------------------------------------------------------------------------


@pytest.mark.parametrize("times", [0, 1, 3])
def test_a_page_escalates_on_time_and_a_bounded_number_of_times_despite_restarts(times):
    notifier = Notifier(A, B, policy=replace(POLICY, escalations_max=times))
    for _ in range(30):
        notifier.work(7 * MINUTE)
        while_down(notifier)
    assert notifier.told == ["+a1"] + ["!a1"] * times
    assert [at_ms for at_ms, _ in notifier.asked] == [10_000 + 15 * MINUTE * count for count in range(times + 1)]


@pytest.mark.parametrize("is_down", [False, True])
@pytest.mark.parametrize(
    ("record", "then"),
    [
        (acknowledgement(B, 20), []),
        (closed(B), []),
        (replace(closed(B), closed_by="ann lee"), []),
        (replace(closed(B), closed_by="granted by ann"), []),
        (replace(B, folded_to=20, attributes={"unconfirmed_by": "ann"}), []),
        (healed(B), ["!a1"]),
        (replace(healed(B), closed_by="redrive"), ["!a1"]),
        (closed(refund("earlier", 2), 5), ["!a1"]),
        (acknowledgement(opened("other"), 20), ["!a1"]),
    ],
)
def test_only_an_operator_who_acts_on_this_outage_stops_its_escalation(record, then, is_down):
    notifier = Notifier(A, B, opened("other"), policy=POLICY)
    notifier.work(MINUTE)
    while_down(notifier, record) if is_down else notifier.hears(record)
    assert [word for word in notifier.work(HOUR) if "a" in word] == then


def test_a_decision_still_counts_after_its_record_is_compacted_away():
    notifier = Notifier(A, B, policy=POLICY)
    notifier.work(MINUTE)
    notifier.hears(closed(B), refund("b", 30))
    while_down(notifier)
    assert notifier.work(HOUR) == []


def test_an_acknowledgement_before_the_first_page_counts_after_its_incident_has_closed():
    notifier = Notifier(A, acknowledgement(B, 15), policy=POLICY)
    notifier.work(MINUTE)
    notifier.hears(healed(B))
    notifier.work(HOUR)
    assert notifier.told == ["+a1"]


def test_a_recurrence_needs_its_own_acknowledgement():
    notifier = Notifier(A, policy=POLICY)
    notifier.work(MINUTE)
    notifier.hears(acknowledgement(A, 15), closed(A), refund("a", 30))
    while_down(notifier, compacts=False)
    notifier.work(HOUR)
    assert notifier.told == ["+a1", "-a1", "+a2", "!a2"]


def test_an_escalation_survives_a_kill_and_describes_an_incident_that_is_still_open():
    notifier = Notifier(A, B, policy=POLICY)
    notifier.work(MINUTE)
    notifier.hears(healed(A))
    notifier.answers = kill
    with pytest.raises(Killed):
        notifier.work(HOUR)
    notifier.answers = lambda _: classify_http_status(202)
    while_down(notifier)
    assert notifier.work(HOUR) == ["!a1"]
    assert notifier.asked[-1][1].impact.example == B


def test_an_escalation_target_receives_only_what_escalates():
    other = opened("other")
    notifier = Notifier(A, other, policy=POLICY, escalations_only=True)
    notifier.hears(A, healed(other))
    while_down(notifier)
    notifier.work(HOUR)
    notifier.hears(closed(A))
    assert notifier.told == ["!a1", "-a1"]


def test_an_escalation_keeps_the_key_and_type_but_is_not_dropped_as_a_repeat():
    settings = NotifierSettings(
        escalation_pagerduty_routing_key="k", escalation_webhook_url="https://w.example", webhook_secret=WEBHOOK_SECRET
    )
    page = Page(A, PageStage.TRIGGERING, 1, 10_000, escalations=1)
    pagerduty, webhook = (sink.request(page, 0) for sink in settings.sinks("s"))
    event, body = json.loads(pagerduty.body), json.loads(webhook.body)
    assert (event["dedup_key"], event["payload"]["severity"]) == ("s-a-1-10000", "critical")
    assert (body["type"], body["data"]["key"], body["data"]["escalation"]) == ("page.triggered", "s-a-1-10000", 1)
    assert webhook.headers["webhook-id"] == "s-a-1-10000-triggered-1"


# --- 0.2.0 ------------------------------------------------------------------------------------------------------------


def test_pages_of_0_2_0_are_not_repeated_and_are_resolved_under_their_keys():
    notifier = Notifier(A, B, policy=POLICY)
    stored_by_0_2_0(notifier, A, B)
    assert notifier.work(HOUR) + notifier.hears(C) == []
    assert notifier.hears(closed(A)) == ["-a1"]
    assert notifier.hears(closed(B)) == []
    assert notifier.hears(closed(C)) == ["-b1"]
    assert [page_dedup_key(page, "s") for _, page in notifier.asked] == ["s-a-1-10000", "s-b-1-12000"]


def test_pages_of_0_2_0_whose_incidents_closed_during_the_upgrade_are_all_resolved():
    notifier = Notifier(A, B, C, closed(A), closed(B), closed(C))
    stored_by_0_2_0(notifier, A, B, C)
    assert sorted(notifier.work()) == ["-a1", "-b1", "-c1"]


def waiting(parent, child, at=11):
    incident = replace(opened(parent, at), kind="child_waits", tool_name=f"workflow {child}")
    return replace(incident, workflow_id=parent, step_id=f"child/7/{child}")


@pytest.mark.parametrize("order", [1, -1])
def test_children_parents_and_grandparents_are_one_page(order):
    family = [A, B, waiting("p", "a"), waiting("q", "b"), waiting("g", "p")][::order]
    notifier = Notifier(policy=PagePolicy(group_wait_ms=10_000))
    for incident in family:
        notifier.write(incident.incident_id, encode(incident))
        notifier.work(MINUTE)
    notifier.work(HOUR)
    while_down(notifier)
    notifier.work(HOUR)
    assert len(notifier.told) == 1
    assert notifier.asked[0][1].incident.kind == "undo_failed"


def test_a_parent_sends_no_page_while_its_childs_undo_is_retried():
    parent = waiting("p", "a")
    notifier = Notifier(A, parent)
    notifier.work(HOUR)
    notifier.hears(closed(A), closed(parent))
    notifier.work(HOUR)
    assert notifier.told == ["+a1", "-a1"]


@pytest.mark.parametrize("child", [closed(A), replace(A, kind="child_gone")])
def test_parents_whose_children_have_nothing_to_decide_send_one_page_of_their_own(child):
    parents = [waiting("p", "a"), waiting("q", "b", 12)]
    notifier = Notifier(child, *parents)
    assert notifier.work(HOUR)[-1] == "+p1"
    assert notifier.asked[-1][1].impact.incidents == 2
    assert notifier.hears(*map(closed, parents)) == ["-p1"]
