"""Reports and audit entries on real servers: an upgrade without the topic, and an expired ledger."""

from __future__ import annotations

import csv
import json
import threading
import time

import httpx
import pytest
from confluent_kafka import OFFSET_END, TopicPartition
from tests.console.deployment import DEADLINE_S, running_console
from tests.support.kafka_helpers import eventually

from amends.console.operations.read_topics import read_topics
from amends.kafka.access.connection_check import ConnectionCheck
from amends.kafka.admin.audit_topic import find_audit_backlog
from amends.schemas.topics import DAY_MS

pytestmark = pytest.mark.kafka


def wait_for(look):
    return eventually(lambda: look() or threading.Event().wait(0.2), DEADLINE_S)


def summarize(report):
    lines = report["total"]["currencies"]
    return report["total"]["complete"], [(e["currency"], e["recovered"]["amount"], e["lost"]["amount"]) for e in lines]


@pytest.mark.exhaustive
def test_an_accepted_loss_outlasts_the_ledger_and_the_consoles_database(headless_deployment, tmp_path):
    made, topics = headless_deployment, headless_deployment.settings.topics
    connection = ConnectionCheck(made.settings)
    connection.admin.delete_topics([topics.audit])[topics.audit].result()
    wait_for(lambda: topics.audit not in connection.topics())

    def get(path):
        return httpx.get(f"{made.url}{path}", trust_env=False, timeout=60)

    def read_report():
        return get("/api/v1/report?wait=true").json()["data"]

    def read_topic():
        return [json.loads(record.value) for record in read_topics(made.settings, [topics.audit])]

    def count_entries():
        return sum(each["type"] != "coverage" for each in read_topic())

    (tmp_path / "first").mkdir()
    with (
        running_console(made.env, tmp_path / "first") as made.url,
        httpx.Client(base_url=made.url, trust_env=False, timeout=60) as made.http,
    ):
        refunded = made.order(amount=25, fail=True)
        wait_for(lambda: made.shop.refunds(refunded))
        (lost,) = made.stuck_refunds(amount=50_000, note="SECRET")
        name = made.open_incidents(lost)[0].incident_id
        decision = ("--decision", "accept-loss", "--reason", "SECRET", "--by", "ann", "--yes")
        assert made.cli("incidents", "resolve", name, *decision, api=True)[0] == 0
        expected = (True, [("EUR", str(25 * made.shop.refunds(refunded)), "50000")])
        wait_for(lambda: summarize(read_report()) == expected and read_report()["warnings"])
        assert made.shop.refunds(lost) == 0
        checked = made.cli("topics", "check")
        assert checked[0] == 0
        for text in (checked[2], get("/").text, made.cli("audit", api=True)[2], made.cli("report")[2]):
            assert f"topic {topics.audit} is missing" in text

        assert made.cli("topics", "create")[1].startswith(f"created {topics.audit}")
        wait_for(lambda: not read_report()["warnings"] and count_entries() == 3)

    now_ms = time.time_ns() // 1_000_000
    made.order()
    assert find_audit_backlog(made.settings, now_ms) == ""
    assert "no console has written" in find_audit_backlog(made.settings, now_ms + DAY_MS)

    partitions = [TopicPartition(topics.ledger, number, OFFSET_END) for number in range(made.settings.partitions)]
    for answer in connection.admin.delete_records(partitions).values():
        answer.result()
    with running_console(made.env, tmp_path) as made.url:
        wait_for(lambda: summarize(read_report())[1] == expected[1])
        for api in (True, False):
            (row,) = json.loads(made.cli("audit", "--json", "--since", "1d", api=api)[1])
            assert (row["by"], row["reason"], row["amounts"]) == ("ann", "", [{"amount": "50000", "currency": "EUR"}])
            _, table, warning = made.cli("report", "--by", "tool", api=api)
            assert "50,000.00 EUR" in table
            assert "incomplete" in warning  # no console saw the last order before it left the ledger
        (line,) = csv.DictReader(get("/api/v1/audit.csv?by=ann").text.splitlines())
        assert (line["action"], line["amount_EUR"]) == ("accept_loss", "50000")
        assert "ann" not in get("/audit.csv?until=2020-01-01").text
    made.url = ""
    assert count_entries() == 3
    assert "SECRET" not in repr(read_topic())
