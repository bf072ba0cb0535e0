"""What a rewind tells an operator."""

import re

from starlette.testclient import TestClient

from amends.console.commands.rewind.output import show_rewind
from amends.console.decisions.model import Action, ActionRequest, Target
from amends.console.rewind.report import COLUMNS
from amends.console.server.app import create_app
from amends.console.store.overview_queries import ClusterView, GroupFacts
from amends.kafka.records import Record
from amends.producers import workflow
from amends.schemas.rules.lane_reports import build_check_report, lane_report_key
from amends.schemas.serialization.codec import encode
from amends.schemas.topics import Topics
from amends.schemas.undo_checks import Result


def test_the_report_counts_each_call_under_its_own_currency(bench, service):
    with workflow("parent", agent="bad"):
        bench.charge("a", 5, "KWD")
        bench.run("child", (bench.charge, "b", 7, "GBP"), (bench.charge, "c", 1, "GBP"), (bench.set, "ada", 1))
    rewind = bench.rewind(service, bench.preview(service))
    rows = [dict(zip(COLUMNS, row, strict=True)) for row in service.report_rows(rewind.id)]
    found = [(row["currency"], row["calls"], row["amount"]) for row in rows]
    assert found == [("GBP", 2, 8), ("KWD", 1, 5), ("", 1, None)]


def test_the_preview_warns_of_a_failed_credentials_check_while_it_lasts(bench, service, capsys):
    def report(offset, status, tool):
        now_ms = bench.pipeline.now_ms
        event = build_check_report("shop", (Result(status, "401 Unauthorized", (tool,)),), by="c1", now_ms=now_ms)
        bench.store.ingest([Record(Topics().ledger, 0, offset, now_ms, lane_report_key("shop"), encode(event))])

    bench.run("a")
    preview = bench.preview(service)
    report(100, "failed", "shop.set")
    assert service.get(preview.id).obstacles == ()
    report(101, "failed", "shop.charge")
    services = bench.console()
    client = TestClient(create_app(services), base_url="http://localhost", client=("127.0.0.1", 1))
    show_rewind(service, service.get(preview.id), None, "")
    pages = [client.get(f"{root}/rewinds/{preview.id}").text for root in ("", "/api/v1")]
    for text in (*pages, capsys.readouterr().out):
        assert "the undo credentials of shop.charge fail their check" in " ".join(text.split())
    report(102, "passed", "shop.charge")
    assert service.get(preview.id).obstacles == ()


def test_the_preview_warns_of_pauses_and_unserved_lanes_of_the_included_workflows(bench, service):
    bench.run("a")
    for target, name in ((Target.LANE, "shop"), (Target.LANE, "other"), (Target.TOOL, "shop.set")):
        pause = ActionRequest(Action.PAUSE, target, name, "outage", accept_risk=True)
        assert bench.service().perform(pause, "bob").ok
    bench.store.cluster = ClusterView({"shop": GroupFacts(0), "other": GroupFacts(0)})
    preview = bench.preview(service)
    assert preview.obstacles == (
        "No compensator serves the lane shop, so its undos will wait.",
        "bob has paused the lane shop, so its undos will wait.",
    )
    assert service.leave_out(preview.id, "ann", workflow_ids=["a"]).obstacles == ()


def test_the_command_uses_the_words_of_the_page(bench, service, capsys):
    bench.run("a")
    bench.rewind(service, bench.preview(service))
    bench.run("b")
    bench.bank.mode = "down"
    show_rewind(service, bench.rewind(service, bench.preview(service)), None, "")
    text = " ".join(capsys.readouterr().out.split())
    assert re.search("status:? needs an operator", text)
    assert "Skipped - 1 workflow: It has already been rolled back." in text


def test_the_report_names_the_incidents_of_a_stuck_workflow(bench, service):
    bench.run("a")
    bench.bank.mode = "down"
    [row] = service.report_rows(bench.rewind(service, bench.preview(service)).id)
    assert re.search(r"needs an operator.* Incidents: \w+", row[COLUMNS.index("why")])
