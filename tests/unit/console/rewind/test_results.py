"""What amends knows about a rewind reaches its result, its report, the audit trail and the pages."""

import csv
import io
import re

import pytest
from starlette.testclient import TestClient
from tests.support.console_pages import read_page
from tests.support.rewind_bench import RewindBench

from amends.console.auth.tokens import StoredToken, edit_tokens, hash_token, read_tokens
from amends.console.decisions.model import Action, ActionRequest, Target
from amends.console.decisions.planning.plan import Conflict
from amends.console.server.app import create_app
from amends.console.server.upkeep import _audit_tokens
from amends.console.store import AuditQuery, Store
from amends.console.store.audit.report import ReportQuery
from amends.console.views.timeline import build_workflow_report
from amends.processors.state_machine.replay_pass import ReplayPass
from amends.producers import workflow
from amends.schemas.policy import Policy
from amends.schemas.topics import Topics
from amends.tools import compensable, irreversible


@pytest.fixture
def bench(pipeline):
    with Store.temporary(Topics()) as store:
        yield RewindBench(pipeline, store)


def report(service, rewind):
    return list(csv.DictReader(io.StringIO(service.report_csv(rewind.id).decode("utf-8-sig"))))


def text_of(bench, path):
    bench.sync()
    return " ".join(re.sub(r"<[^>]*>", " ", read_page(bench.store, path)).split())


@pytest.mark.parametrize("tool", ["set", "overwrite"])
def test_a_later_write_that_the_preview_named_needs_a_check(bench, tool):
    service, write = bench.rewinds(), getattr(bench, tool)
    bench.run("shared", (write, "ada", 1))
    bench.run("alone", (write, "bob", 1))
    bench.run("support", (write, "ada", 1), agent="good")
    preview = bench.preview(service)
    assert f"support used the record ada of shop.{tool}" in text_of(bench, f"/rewinds/{preview.id}")
    rewind = bench.rewind(service, preview)
    assert (rewind.states, bench.records) == ({"undone": 1, "needs-check": 1}, {"ada": 0, "bob": 0})
    [row] = [row for row in report(service, rewind) if row["status"] == "needs-check"]
    assert f"support also used the record ada of shop.{tool}" in row["why"]
    assert "1 of 2 rewound, and 1 to check" in text_of(bench, f"/rewinds/{rewind.id}")


def test_an_incident_leads_with_its_record_its_other_writer_and_one_action(bench):
    service = bench.rewinds()
    bench.run("bad", (bench.set, "ada", 1))
    bench.run("support", (bench.set, "ada", 2), agent="good")
    rewind = bench.rewind(service, bench.preview(service))
    [incident] = bench.open_incidents()
    lead = text_of(bench, f"/incidents/{incident.incident_id}").partition("Other actions")[0]
    assert "Record key ada" in lead
    assert "from 0 to 1 . The undo found 2 instead. Written later by the workflow support of the agent good" in lead
    assert re.findall(r"(\w+ \w+ \w+ \w+) Recommended", lead) == ["Keep the newer value"]
    assert "Rewinds under way Agent bad Needs an operator" in text_of(bench, "/")
    request = ActionRequest(Action.ACCEPT_LOSS, Target.INCIDENT, incident.incident_id, "support is right")
    assert bench.service().perform(request, "ann").ok
    bench.settle(service)
    assert (service.get(rewind.id).states, bench.records) == ({"partly-undone": 1}, {"ada": 2})
    assert "Nothing undone" in text_of(bench, f"/rewinds/{rewind.id}")
    assert "Rewinds under way" not in text_of(bench, "/")


def test_an_undo_that_may_have_been_paid_is_looked_up_before_a_retry(bench):
    bench.bank.mode = "drop"
    incident = bench.fail("order", bench.charge)
    bench.sync()
    lead = text_of(bench, f"/incidents/{incident.incident_id}").partition("Other actions")[0]
    assert ("Do not retry yet." in lead, "Recommended" in lead) == (True, False)
    assert lead.index("Records that shop.charge") < lead.index("Runs the undo of shop.charge")


def test_the_overview_ranks_money_above_many_emails(bench):
    for number in range(3):
        with bench.pipeline.failing(bench.email, id=f"mail-{number}"):
            bench.email("ada")
    bench.bank.mode = "down"
    bench.fail("order", bench.charge)
    bench.sync()
    assert [row.cause.kind for row in bench.store.overview(0).causes] == ["undo_failed", "irreversible"]


@pytest.mark.parametrize("is_evicted", [False, True])
def test_accepted_irreversible_calls_open_no_incident_and_are_listed(bench, is_evicted):
    service = bench.rewinds()
    with workflow("parent", agent="bad"):
        bench.email("ada")
        bench.run("child", (bench.charge, "child"), (bench.email, "bob"))
    if is_evicted:
        bench.evict()
    rewind = bench.rewind(service, bench.preview(service), accept_irreversible=True)
    assert (rewind.status, bench.pipeline.incidents, bench.bank.refunds) == ("finished", {}, {"child": 1})
    assert [(row["tool"], row["calls"]) for row in report(service, rewind) if row["remains"] == "true"] == [
        ("shop.email", "2")
    ]
    losses = bench.store.audit(AuditQuery(action="accept_loss")).rows
    assert [(row.by, row.bulk_id, row.outcome) for row in losses] == [("ann", rewind.id, "applied")] * 2
    assert bench.store.report(ReportQuery(), bench.pipeline.now_ms + 1).total.count_calls("lost") == 2


def test_accepting_a_loss_counts_against_the_limit_and_keeps_a_policys_second_person(bench):
    @irreversible("shop.wire", amount="input.amount", currency="EUR")
    def wire(amount: int) -> None: ...

    service = bench.rewinds()
    bench.run("large", (wire, 50_000), policy=Policy(second_person=("accept_loss",)))
    preview = bench.preview(service)
    waiting = bench.rewind(service, preview, accept_irreversible=True)
    assert (preview.second_person, waiting.status) == ("", "needs-second")
    assert "Rewinds that wait for a second operator" in text_of(bench, "/approvals")
    with pytest.raises(Conflict, match="and you have not"):
        bench.rewind(service, preview, "bob")
    assert bench.decisions() == []
    assert 'name="accept" value="true">' in read_page(bench.store, f"/rewinds/{preview.id}")
    assert bench.rewind(service, preview, "bob", accept_irreversible=True).accepts_irreversible
    assert [each.kind for each in bench.open_incidents()] == ["irreversible"]


def test_the_report_has_external_ids_and_tells_a_manual_undo(bench):
    @compensable("shop.pay", amount="input.amount", currency="EUR")
    def pay(order: str, amount: int = 5) -> str:
        return f"ch_{order}"

    @pay.undo(arguments={"charge": "output"}, lane="shop", attempts=1, idempotency="neither")
    def refund(charge: str):
        if charge == "ch_b":
            raise TimeoutError

    service = bench.rewinds()
    bench.pipeline.tools.add(pay)
    for name in "ab":
        bench.run(name, (pay, name))
    rewind = bench.rewind(service, bench.preview(service))
    request = ActionRequest(Action.MARK_UNDONE, Target.INCIDENT, bench.open_incidents()[0].incident_id, "by hand")
    bench.service().perform(request, "ann")
    bench.settle(service)
    found = {row["external_ids"]: row["calls_undone_by_hand"] for row in report(service, rewind)}
    assert found == {"ch_a": "0", "ch_b": "1"}


def test_an_old_child_is_read_by_its_offsets(bench, monkeypatch):
    def fill(name):
        for number in range(150):
            bench.run(f"{name}-{number}", agent="other")

    fill("before")
    with workflow("parent", agent="bad"), workflow("child"):
        bench.run("grandchild")
    fill("after")
    bench.evict()
    service, taken, take = bench.rewinds(), [], ReplayPass.take
    monkeypatch.setattr(ReplayPass, "take", lambda self, record: taken.append(record) or take(self, record))
    rewind = bench.rewind(service, bench.preview(service))
    assert (rewind.states, bench.bank.refunds, 0 < len(taken) < 100) == ({"undone": 1}, {"grandchild": 1}, True)


def test_the_command_line_shows_a_call_that_its_agent_has_undone(bench):
    @compensable("shop.book")
    def book(room: str) -> None: ...

    @book.undo(arguments={"room": "input.room"}, agent_tool="shop.cancel", lane="shop")
    def release(room: str) -> None: ...

    @irreversible("shop.cancel")
    def cancel(room: str) -> None: ...

    with bench.pipeline.failing(book, id="trip"):
        book("room-4711"), cancel("room-4711")
    [step, _] = build_workflow_report("trip", bench.status("trip"), bench.entries("trip"), []).steps
    assert (step.undo, step.undo_closed) == ("undone by its agent", True)


def test_the_audit_trail_has_what_writes_no_ledger_event(bench, tmp_path):
    path, now_ms = tmp_path / "tokens.json", bench.pipeline.now_ms
    with edit_tokens(path) as tokens:
        tokens.append(StoredToken(name="ci", roles=("viewer",), sha256=hash_token("amends_right")))
    console = bench.console(tokens_file=path, rewind_alone_workflows_max=0)
    bench.run("a")
    rejected, confirmed = (bench.preview(console.rewinds) for _ in range(2))
    for each, steps in ((rejected, ["start", "stop"]), (confirmed, ["start", "start", "pause", "resume", "stop"])):
        for by, step in zip(["ann", *["bob"] * 4], steps, strict=False):
            bench.pipeline.pass_by(1)
            getattr(console.rewinds, step)(*((each.id, 1, by, "why") if step == "start" else (each.id, by)))
    client = TestClient(create_app(console), base_url="http://localhost", client=("10.0.0.7", 1))
    for token in ("amends_wrong", "amends_wrong", "amends_right"):
        client.get("/api/v1/workflows.csv?text=a+customer", headers={"Authorization": f"Bearer {token}"})
    for at_ms, tokens in ((now_ms - 2, read_tokens(path)), (now_ms - 2, read_tokens(path)), (now_ms - 1, [])):
        _audit_tokens(bench.store, tokens, at_ms)
    assert {(row.action, row.by, row.note) for row in bench.store.audit().rows if not row.bulk_id} == {
        ("create_token", "the tokens file", "token:ci as viewer"),
        ("revoke_token", "the tokens file", "token:ci as viewer"),
        ("refused_login", "10.0.0.7", "a wrong, expired or revoked token"),
        ("download", "token:ci", "/api/v1/workflows.csv"),
    }
    assert [f"{row.by} {row.action}" for row in reversed(bench.store.audit().rows) if row.bulk_id] == [
        *("ann request_rewind", "bob reject_rewind", "ann request_rewind", "bob confirm_rewind"),
        *("bob pause_rewind", "bob continue_rewind", "bob stop_rewind"),
    ]
    assert not any(row.text_expired for row in bench.store.audit().rows)
    requests = read_page(bench.store, "/audit?action=request_rewind").partition("<tbody>")[2]
    assert (requests.count("Needed a second person"), "Applied" in requests) == (2, False)


def test_a_report_charts_its_amounts_and_times_follow_the_readers_zone(bench):
    console = bench.console()
    bench.run("a")
    bench.rewind(console.rewinds, bench.preview(console.rewinds))
    client = TestClient(create_app(console), base_url="http://localhost", client=("127.0.0.1", 1))
    assert "Amounts in EUR by week: 25 recovered" in client.get("/reports?by=week").text
    for query, active in (("", ["30 days"]), ("?since=2020-01-01", []), ("?until=2020-01-01", [])):
        assert re.findall(r'aria-current="true">([^<]+)', client.get(f"/reports{query}").text) == active
    for zone, shown in (("Asia%2FTokyo", " JST"), ("../nowhere", " UTC")):
        client.cookies.set("amends_zone", zone)
        assert re.search(r'<time [^>]*title="[^"]*"', client.get("/audit").text)[0].endswith(f'{shown}"')
