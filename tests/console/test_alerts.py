"""Pages and metrics of a whole installation, judged by what a webhook receiver and Prometheus get."""

from __future__ import annotations

import contextlib
import json
import shutil
import subprocess

import httpx
import pytest
import yaml
from tests.console.paging import events, notifier, pages, receivers, wait_for
from tests.console.shop import LANE
from tests.support.kafka_helpers import ROOT

from amends.local.supervision.child_process import free_port

__all__ = ["notifier", "receivers"]

pytestmark = pytest.mark.kafka


@pytest.mark.exhaustive
def test_forty_stuck_refunds_are_one_page_that_escalates_once_and_is_resolved(deployment, notifier, receivers):
    first_line, second_line = receivers
    with notifier("second"):
        with notifier("first"):
            deployment.stuck_refunds(10, amount=25)
            wait_for(lambda: pages(first_line, "undo_failed"))
            deployment.stuck_refunds(15, amount=25)
        deployment.stuck_refunds(15, amount=25)
    with notifier("restarted", escalate_after_ms=1_000):
        (escalated,) = wait_for(lambda: pages(second_line, "undo_failed"))
        wait_for(lambda: len(pages(first_line, "undo_failed")) > 1)
        check_prometheus(deployment)
        incidents = [each for each in deployment.open_incidents() if each.kind == "undo_failed"]
        for each in incidents:
            decide = ("--decision", "accept-loss", "--reason", "test", "--yes")
            assert deployment.cli("incidents", "resolve", each.incident_id, *decide, api=True)[0] == 0
        wait_for(lambda: all(("page.resolved", 1) in events(each, "undo_failed") for each in receivers))
    assert events(first_line, "undo_failed") == [("page.triggered", 0), ("page.triggered", 1), ("page.resolved", 1)]
    assert events(second_line, "undo_failed") == [("page.triggered", 1), ("page.resolved", 1)]
    assert len({each["data"]["key"] for line in receivers for each in pages(line, "undo_failed")}) == 1
    data = escalated["data"]
    assert data["workflows"] == 40
    assert [(float(each["amount"]), each["currency"]) for each in data["amounts"]] == [(1_000, "EUR")]
    assert [deployment.http.get(data[link]).status_code for link in ("url", "runbook_url")] == [200, 200]


def check_prometheus(deployment):
    """Check the console's metrics during the outage and, if it is installed, what Prometheus makes of them."""
    scrape = deployment.http.get("/metrics").text
    assert f'amends_incidents_open{{kind="undo_failed",lane="{LANE}",tool="payments.charge"}} 40.0' in scrape
    assert 'amends_money_at_risk{currency="EUR"} 1000.0' in scrape
    if shutil.which("prometheus") is None:
        return
    address, directory = f"127.0.0.1:{free_port()}", deployment.directory
    config = {
        "global": {"scrape_interval": "2s", "evaluation_interval": "1s"},
        "rule_files": [str(ROOT / "deploy/monitoring/alerts.yml")],
        "scrape_configs": [{"job_name": "c", "static_configs": [{"targets": [deployment.url.partition("//")[2]]}]}],
    }
    (directory / "prometheus.yml").write_text(yaml.safe_dump(config))
    flags = ["--config.file=prometheus.yml", "--storage.tsdb.path=tsdb", f"--web.listen-address={address}"]
    with (
        subprocess.Popen(["prometheus", *flags, "--log.level=error"], cwd=directory) as process,
        httpx.Client(base_url=f"http://{address}/api/v1", trust_env=False, timeout=60) as http,
    ):

        def query(expression):
            with contextlib.suppress(httpx.TransportError, json.JSONDecodeError):
                return http.get("/query", params={"query": expression}).json()["data"]["result"]

        try:
            wait_for(lambda: query('ALERTS{alertname="AmendsIncidentsOpen",kind="undo_failed"}'))
            panels = json.loads((ROOT / "deploy/monitoring/dashboard.json").read_text())["panels"]
            shown = {each["title"]: each["targets"][0]["expr"].replace("$namespace", ".*") for each in panels}
            titles = ("Open incidents", "Money at risk", "Open dead letters", "Open circuit breakers")
            assert [query(shown[title])[0]["value"][1] for title in titles] == ["40", "1000", "40", "0"]
        finally:
            process.kill()
