"""Single actions: what is offered, and what happens when operators act at the same time."""

import time
from dataclasses import replace

import pytest

from amends.console.decisions.forms import parse_request
from amends.console.decisions.incidents import Refused
from amends.console.decisions.model import Action, ActionRequest, Outcome, Target
from amends.kafka.errors import MaybeWritten, NotWritten
from amends.producers import workflow
from amends.schemas.facts import Decision, Party, Resolution, Timeout, TimeoutKind
from amends.tools import NotApproved, compensable, irreversible


def on(incident, action, **more):
    return ActionRequest(Action(action), Target.INCIDENT, incident.incident_id, "why", incident.version, **more)


def offered(bench, target, subject, by="ann"):
    return {option.action.value: option for option in bench.service().options(target, subject, by)}


def pressed(option, **more):
    return ActionRequest(option.action, option.target, option.id, "why", option.version, option.step_id, **more)


def second_acts(bench, when, first, second):
    """Have ann perform `first` and bob `second`, through different services, and return bob's result."""
    results = []
    if when != "processor up":
        bench.stop_processor()

    def ann_acts():
        results.append(bench.service().perform(first, "ann"))

    if when == "same moment":
        bench.before_write = ann_acts
    else:
        ann_acts()
    result = bench.service().perform(second, "bob")
    assert results[0].outcome is Outcome.WRITTEN, results[0].message
    bench.start_processor()
    return result


def assert_lost_to_ann(result):
    assert (result.outcome, result.first_by) == (Outcome.CONFLICT, "ann"), result.message
    assert "ann" in result.message


WHEN = pytest.mark.parametrize("when", ["processor up", "processor down", "same moment"])


@WHEN
@pytest.mark.parametrize(
    ("first", "second", "refunds"), [("retry", "retry", 1), ("retry", "accept-loss", 1), ("mark-undone", "retry", 0)]
)
def test_two_decisions_on_an_incident_cause_one_action(bench, when, first, second, refunds):
    incident = bench.fail("a", bench.bank.tool("shop.charge"))
    bench.bank.mode = "up"
    assert_lost_to_ann(second_acts(bench, when, on(incident, first), on(incident, second)))
    bench.pipeline.work(5)
    assert (bench.bank.refunds["a"], bench.pipeline.phase("a")) == (refunds, "COMPENSATED")
    assert len(bench.decisions()) == (2 if when == "same moment" else 1)


@WHEN
def test_opposite_evidence_does_not_both_count(bench, when):
    undone = []

    @compensable("shop.book")
    def book() -> None:
        raise TimeoutError

    @book.undo(idempotency="neither", lane="shop")
    def cancel() -> None:
        undone.append(True)

    with bench.pipeline.failing(book, id="a"):
        book()
    bench.pipeline.work(30)
    (incident,) = bench.open_incidents()
    assert_lost_to_ann(second_acts(bench, when, on(incident, "mark-absent"), on(incident, "present")))
    bench.pipeline.work(10)
    assert (undone, bench.open_incidents()) == ([], [])


@WHEN
@pytest.mark.parametrize("action", ["undo", "retry", "retry-now", "pause", "acknowledge"])
def test_the_second_operator_is_told_who_was_first(bench, when, action):
    charge = bench.bank.tool("shop.charge", attempts=3 if action == "retry-now" else 1, backoff="1h", backoff_cap="1h")
    target, subject = Target.WORKFLOW, "a"
    if action == "undo":
        with workflow("a"):
            charge("a")
    else:
        incident = bench.fail("a", charge)
    if action in ("pause", "acknowledge"):
        target, subject = (Target.TOOL, "shop.charge") if action == "pause" else (Target.INCIDENT, incident.incident_id)
    request = pressed(offered(bench, target, subject)[action])
    assert_lost_to_ann(second_acts(bench, when, request, request))


def test_a_stale_page_cannot_retry_an_undo_that_has_failed_again(bench):
    incident = bench.fail("a", bench.bank.tool("shop.charge"))
    bench.service().perform(on(incident, "retry"), "ann")
    bench.pipeline.work(5)
    assert_lost_to_ann(bench.service().perform(on(incident, "retry"), "bob"))
    assert bench.service().perform(on(bench.incident(incident.incident_id), "retry"), "bob").ok


def test_a_decision_that_the_processor_ignored_blocks_no_other(bench):
    incident = bench.fail("a", bench.bank.tool("shop.charge"))
    bench.stop_processor()
    edit = Resolution("a", Decision.EDIT_ARGS, Party.PERSON, "eve", incident.step_id, version=incident.version)
    bench.pipeline.add(edit)  # it has no arguments
    assert bench.service().perform(on(incident, "accept-loss"), "ann").outcome is Outcome.WRITTEN


def test_a_retry_that_could_pay_twice_needs_the_operator_to_accept_that(bench):
    bench.bank.mode = "drop"
    incident = bench.fail("a", bench.bank.tool("shop.charge"))
    options = offered(bench, Target.INCIDENT, incident.incident_id)
    assert "twice" in options["retry"].risk
    assert "accept_risk" in [each.name for each in options["retry"].inputs if each.required]
    assert "twice" in options["edit-args"].unavailable
    for request in (on(incident, "retry"), ActionRequest(Action.RETRY, Target.WORKFLOW, "a", "why", no_effect=True)):
        assert bench.service().perform(request, "ann").outcome is Outcome.REFUSED
    assert bench.decisions() == []
    assert bench.service().perform(on(incident, "retry", accept_risk=True), "ann").outcome is Outcome.WRITTEN


def test_options_say_what_each_action_does_and_who_has_already_decided(bench):
    incident = bench.fail("a", bench.bank.tool("shop.charge"))
    options = offered(bench, Target.INCIDENT, incident.incident_id)
    assert list(options) == ["retry", "edit-args", "mark-undone", "accept-loss", "acknowledge"]
    assert not any(option.unavailable or option.risk for option in options.values())
    assert "shop.charge (25.00 EUR)" in options["accept-loss"].consequence
    assert options["edit-args"].inputs[0].value == '{"order":"a"}'
    bench.stop_processor()
    bench.service().perform(pressed(options["edit-args"], arguments='{"order": "b"}'), "ann")
    assert offered(bench, Target.INCIDENT, incident.incident_id, "bob")["retry"].unavailable.startswith("ann acted")
    bench.bank.mode = "up"
    bench.pipeline.work(5)
    assert bench.bank.refunds == {"b": 1}


def test_the_two_person_rule_works_while_the_processor_is_down(bench):
    incident = bench.fail("a", bench.bank.tool("shop.charge", call={"second_person": ["accept_loss"]}))
    assert "second operator" in offered(bench, Target.INCIDENT, incident.incident_id)["accept-loss"].consequence
    bench.stop_processor()
    results = [
        bench.service().perform(on(incident, "accept-loss"), by) for by in ("ann", "ann", "token:x", "bob", "cy")
    ]
    assert [result.outcome for result in results] == ["needs-second", "refused", "refused", "written", "conflict"]
    assert bench.pipeline.phase("a") == "CLOSED_WITH_LOSS"


def test_retry_now_ends_a_backoff(bench):
    bench.fail("a", bench.bank.tool("shop.charge", attempts=3, backoff="1h", backoff_cap="1h"))
    bench.bank.mode = "up"
    assert bench.service().perform(pressed(offered(bench, Target.WORKFLOW, "a")["retry-now"]), "ann").ok
    bench.pipeline.work(2)
    assert bench.bank.refunds["a"] == 1
    assert "retry-now" not in offered(bench, Target.WORKFLOW, "a")


@pytest.mark.parametrize(("target", "name"), [(Target.TOOL, "shop.charge"), (Target.LANE, "shop")])
def test_a_pause_holds_undos_until_its_resume_and_a_stale_resume_does_not_end_a_later_pause(bench, target, name):
    service, bench.bank.mode = bench.service(), "up"
    pause = ActionRequest(Action.PAUSE, target, name, "why")
    assert service.perform(replace(pause, action=Action.RESUME), "ann").outcome is Outcome.CONFLICT
    assert service.perform(pause, "ann").ok
    stale = pressed(offered(bench, target, name)["resume"])
    assert [service.perform(request, "ann").ok for request in (stale, pause, stale)] == [True, True, False]
    bench.fail("a", bench.bank.tool("shop.charge"))
    assert bench.bank.refunds["a"] == 0
    (paused,) = bench.open_incidents()
    assert service.perform(pressed(offered(bench, Target.INCIDENT, paused.incident_id)["resume"]), "bob").ok
    bench.pipeline.work(5)
    assert bench.bank.refunds["a"] == 1


@pytest.mark.parametrize(("error", "outcome"), [(NotWritten, "not-written"), (MaybeWritten, "maybe-written")])
def test_a_failed_write_is_reported_as_what_it_is(bench, error, outcome):
    incident = bench.fail("a", bench.bank.tool("shop.charge"))
    bench.failure = error("timed out"), False
    result = bench.service().perform(on(incident, "retry"), "ann")
    assert (result.outcome, result.ok) == (outcome, False)


@pytest.mark.parametrize(
    ("change", "outcome"),
    [
        ({"reason": " "}, "refused"),
        ({"reason": "x" * 1_000_000}, "refused"),
        ({"reason": "\ud800"}, "refused"),
        ({"action": Action.PRESENT}, "refused"),
        ({"action": Action.APPROVE}, "refused"),
        ({"action": Action.EDIT_ARGS, "arguments": "[1]"}, "refused"),
        ({"action": Action.PAUSE, "target": Target.TOOL, "id": "a\x00b"}, "refused"),
        ({"target": Target.LANE}, "refused"),
        ({"id": ""}, "not-found"),
        ({"action": Action.UNDO, "target": Target.WORKFLOW}, "not-found"),
        ({"version": 99}, "conflict"),
    ],
    ids=lambda value: "-".join(value) if isinstance(value, dict) else value,
)
def test_a_bad_request_writes_nothing(bench, change, outcome):
    incident = bench.fail("a", bench.bank.tool("shop.charge"))
    assert bench.service().perform(replace(on(incident, "retry"), **change), "ann").outcome == outcome
    assert bench.decisions() == []


def test_a_form_becomes_a_request():
    form = {
        "action": "approve",
        "target": "incident",
        "id": "x",
        "version": "3",
        "valid_for_ms": "2m",
        "no_effect": "on",
    }
    assert parse_request(form) == ActionRequest(
        Action.APPROVE, Target.INCIDENT, "x", version=3, no_effect=True, valid_for_ms=120_000
    )
    for wrong in ({"action": "explode"}, {"version": "1e9"}, {"valid_for_ms": "soon"}):
        with pytest.raises(Refused):
            parse_request(form | wrong)


@pytest.fixture
def approval(bench):
    """The incident of a wire transfer that its agent, acting for rita, is waiting to have approved."""

    @irreversible("shop.wire", approval="1h")
    def wire(amount: int) -> None: ...

    with workflow("a", requested_by="rita"):
        with pytest.raises(NotApproved):
            wire.options(approval_within="1ms")(5)
        yield bench.open_incidents()[0]


@WHEN
@pytest.mark.parametrize(("first", "second"), [("approve", "approve"), ("approve", "reject"), ("reject", "approve")])
def test_two_approvers_cause_one_decision(bench, approval, when, first, second):
    options = offered(bench, Target.INCIDENT, approval.incident_id)
    assert options[first].role == "approver"
    assert_lost_to_ann(second_acts(bench, when, pressed(options[first]), pressed(options[second])))
    (published,) = bench.status("a").approvals
    assert (published.state, published.by) == ("granted" if first == "approve" else "rejected", "ann")


def test_an_approval_waits_for_a_request_that_is_not_published_yet(bench, approval, monkeypatch):
    request = pressed(offered(bench, Target.INCIDENT, approval.incident_id)["approve"])
    service, sleeps = bench.service(), []
    find = service._state.incident
    monkeypatch.setattr(time, "sleep", sleeps.append)
    monkeypatch.setattr(service._state, "incident", lambda id: find(id) if len(sleeps) > 2 else None)
    assert service.perform(request, "ann").outcome is Outcome.WRITTEN
    assert service.perform(replace(request, id="0" * 32), "ann").outcome is Outcome.NOT_FOUND


def test_a_grant_can_be_revoked_on_purpose_but_not_given_by_its_requester(bench, approval):
    service, request = bench.service(), ActionRequest(Action.APPROVE, Target.INCIDENT, approval.incident_id, "why")
    assert "cannot approve" in offered(bench, Target.INCIDENT, approval.incident_id, "rita")["approve"].unavailable
    assert [service.perform(request, by).ok for by in ("rita", "token:Rita", "ann")] == [False, False, True]
    assert service.perform(replace(request, action=Action.REJECT), "bob").outcome is Outcome.WRITTEN
    assert bench.status("a").approvals[0].state == "rejected"


def test_a_heartbeat_timeout_that_the_processor_rejected_after_an_outage_does_not_block_a_decision(bench, approval):
    header = bench.pipeline.partition.workflow("a").header
    bench.pipeline.pass_by(600_000)  # Kafka was away, so the lease is extended
    bench.pipeline.add(
        Timeout("a", TimeoutKind.HEARTBEAT, 0, header.armed_offset, header.armed_at_ms + header.lease.duration_ms)
    )
    assert bench.pipeline.phase("a") == "RUNNING"
    request = ActionRequest(Action.APPROVE, Target.INCIDENT, approval.incident_id, "why")
    assert bench.service().perform(request, "ann").outcome is Outcome.WRITTEN
