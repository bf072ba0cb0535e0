"""Only `undo-anyway` runs an undo that amends withheld, or overwrites another writer's change."""

from dataclasses import replace

import pytest

from amends.console.decisions.incidents import Refused
from amends.console.decisions.model import Action, ActionRequest, BulkFilter, MemberState, Outcome, Target
from amends.tools import compensable, irreversible, reversible


def overtaken(bench, **options):
    """Write a file twice in a failing workflow while another writer changes it. Return the files and the incident."""
    files = {"a": "old"}

    @reversible("drive.write", resources=["input.path"], **options)
    def write(path: str, text: str) -> None:
        files[path] = text

    write.capture(writes="input.text")(lambda path: files[path])

    @write.restore(arguments={"path": "input.path", "text": "captured"}, lane="shop")
    def put_back(path: str, text: str) -> None:
        files[path] = text

    with bench.pipeline.failing(write):
        write("a", "first")
        write("a", "second")
        files["a"] = "theirs"
    bench.pipeline.work(60)
    (incident,) = bench.open_incidents()
    return files, incident


def withheld(bench):
    """Move a file in a failing workflow, so that its undo would delete the last copy."""
    files = {"a": "the only copy"}

    @compensable("drive.copy")
    def copy(to: str) -> None:
        files[to] = files["a"]

    @copy.undo(arguments={"path": "input.to"}, deletes_data=True, lane="shop")
    def remove(path: str) -> None:
        del files[path]

    @irreversible("drive.erase", destroys_data=True, pivot=False)
    def erase(path: str) -> None:
        del files[path]

    with bench.pipeline.failing(copy, erase):
        copy("b")
        erase("a")
    bench.pipeline.work(5)
    return files, next(each for each in bench.open_incidents() if each.kind == "undo_withheld")


def anyway(incident, **more):
    request = ActionRequest(Action.UNDO_ANYWAY, Target.INCIDENT, incident.incident_id, "why", accept_risk=True)
    return replace(request, **more)


@pytest.mark.parametrize(
    ("arrange", "label", "after"), [(overtaken, "Undo anyway", {"a": "old"}), (withheld, "Undo anyway", {})]
)
def test_the_undo_runs_only_once_its_risk_is_accepted(bench, arrange, label, after):
    files, incident = arrange(bench)
    service, before = bench.service(), dict(files)
    (option,) = (each for each in service.options(Target.INCIDENT, incident.incident_id) if each.label == label)
    assert [each.name for each in option.inputs if each.required] == ["accept_risk", "reason"]
    for unaccepted in ({"accept_risk": False}, {"accept_risk": False, "no_effect": True}):
        assert service.perform(anyway(incident, **unaccepted), "ann").outcome is Outcome.REFUSED
    bench.pipeline.work(5)
    assert files == before
    assert service.perform(anyway(incident), "ann").outcome is Outcome.WRITTEN
    bench.pipeline.work(5)
    assert files == after


def test_a_decision_on_the_values_of_an_earlier_comparison_is_a_conflict(bench):
    files, incident = overtaken(bench)
    files["a"] = "theirs again"
    bench.service().perform(anyway(incident), "ann")
    bench.pipeline.work(5)
    assert bench.service().perform(anyway(incident, version=incident.version), "bob").outcome is Outcome.CONFLICT
    assert files == {"a": "theirs again"}


@pytest.mark.parametrize("action", [Action.RETRY, Action.REDRIVE])
def test_no_plain_retry_runs_a_withheld_undo(bench, action):
    files, incident = withheld(bench)
    service = bench.service()
    assert Action.RETRY not in [each.action for each in service.options(Target.INCIDENT, incident.incident_id)]
    assert "undo-anyway" in service.perform(anyway(incident, action=Action.RETRY), "ann").message
    whole = service.perform(ActionRequest(Action.RETRY, Target.WORKFLOW, "w", "why", accept_risk=True), "ann")
    assert (whole.ok, f"amends incidents show {incident.incident_id[:8]}" in whole.message) == (False, True)
    (member,) = service.preview(action, BulkFilter(), "ann").members
    assert (member.state, "withheld" in member.note) == (MemberState.SKIPPED, True)
    assert (bench.decisions(), files) == ([], {"b": "the only copy"})


def test_a_plain_retry_does_not_overwrite_the_change(bench):
    files, incident = overtaken(bench)
    assert bench.service().perform(anyway(incident, action=Action.RETRY), "ann").ok
    bench.pipeline.work(5)
    assert files == {"a": "theirs"}


def test_it_is_refused_on_other_incidents_and_in_bulk(bench):
    incident = bench.fail("a", bench.bank.tool("shop.charge"))
    assert bench.service().perform(anyway(incident), "ann").outcome is Outcome.REFUSED
    with pytest.raises(Refused, match="cannot be done in bulk"):
        bench.service().preview(Action.UNDO_ANYWAY, BulkFilter(), "ann")


@pytest.mark.parametrize("order", [("retry", "undo-anyway"), ("undo-anyway", "retry")])
def test_a_plain_retry_and_a_forced_one_do_not_confirm_each_other(bench, order):
    files, incident = overtaken(bench, second_person=["retry"])
    service = bench.service()
    for by, action in zip(("ann", "bob"), order, strict=True):
        assert service.perform(anyway(incident, action=Action(action)), by).outcome is Outcome.NEEDS_SECOND
    bench.pipeline.work(5)
    assert files == {"a": "theirs"}
    assert not service.perform(anyway(incident), "token:ci").ok
    for by in ("bob", "cy"):
        service.perform(anyway(incident), by)
    bench.pipeline.work(5)
    assert files == {"a": "old"}
