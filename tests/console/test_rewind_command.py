"""`amends rewind` through a console and directly on Kafka, judged by the payment service's refunds."""

from __future__ import annotations

import csv
import json
import uuid

import pytest
from tests.console import shop as tools
from tests.support.kafka_helpers import eventually

from amends.console.client.local_rewinds import LocalRewinds
from amends.producers import workflow

pytestmark = [pytest.mark.kafka, pytest.mark.redis, pytest.mark.sampled]
on_kafka, through_api = (pytest.mark.parametrize("operator", [each], indirect=True) for each in ("kafka", "api"))
GO = ("--reason", "bad prompt", "--yes")


def interrupt(*_):
    raise KeyboardInterrupt


class Operator:
    """Rewinds the orders of one agent from an empty directory."""

    def __init__(self, deployment, api):
        self.deployment, self.api, self.agent = deployment, api, uuid.uuid4().hex[:8]
        self.selection = ("--agent", self.agent, "--since", "1h")

    def orders(self, count, **options):
        return [self.deployment.order(agent=self.agent, **options) for _ in range(count)]

    def refunds(self, orders):
        return [self.deployment.shop.refunds(order) for order in orders]

    def run(self, *arguments):
        return self.deployment.cli("rewind", *arguments, api=self.api)

    def json(self, *arguments):
        code, out, err = self.run(*arguments, "--json")
        assert out, err
        return code, json.loads(out)


@pytest.fixture(params=["kafka", "api"])
def operator(request, deployment, tmp_path, monkeypatch):
    monkeypatch.chdir(tmp_path)
    deployment.shop.recover()
    return Operator(deployment, request.param == "api")


def test_a_rewind_is_previewed_tried_continued_and_reported(operator, tmp_path):
    kept, *bad = operator.orders(4, release="v7")
    (good,) = operator.orders(1, release="v6")
    everything, selection = [kept, *bad, good], (*operator.selection, "--release", "v7")

    code, out, _ = operator.run(*selection, "--dry-run")
    assert (code, "To undo: 4 calls, 100.00 EUR" in out, good in out) == (0, True, False)
    assert operator.run(*selection, "--leave-out", "mistyped", *GO)[0] == 2
    code, tried = operator.json(*selection, "--leave-out", kept, "--try", "1", *GO)
    assert (code, tried["status"], operator.refunds(everything)) == (4, "paused", [0, 0, 0, 1, 0])

    assert operator.run("--dry-run", "continue", tried["id"], "--yes")[0] == 2
    code, out, _ = operator.run("continue", tried["id"][:10], "--yes")
    assert (code, "Undone: 3 calls, 75.00 EUR" in out, operator.refunds(everything)) == (0, True, [0, 1, 1, 1, 0])
    assert operator.run("report", tried["id"], "--output", "report.csv")[0] == 0
    assert operator.run("report", tried["id"])[1][0].isascii(), "only a file has a byte order mark"
    rows = csv.DictReader((tmp_path / "report.csv").read_text("utf-8-sig").splitlines())
    assert {row["workflow_id"]: row["status"] for row in rows} == {kept: "left-out", **dict.fromkeys(bad, "undone")}

    # The report can be fed back. An unknown id is listed and keeps the exit code from being 0.
    with (tmp_path / "report.csv").open("a") as file:
        file.write("no-such-order\n")
    code, out, _ = operator.run("--ids", "report.csv", *GO)
    assert (code, "no-such-order" in out, operator.refunds(everything)) == (4, True, [1, 1, 1, 1, 0])


@through_api
def test_a_large_rewind_waits_for_a_second_operator(operator):
    orders = operator.orders(1, amount=50_000)
    code, waiting = operator.json(*operator.selection, *GO, "--by", "first")
    assert (code, waiting["status"]) == (4, "needs-second")
    assert operator.run("start", waiting["id"], "--yes", "--by", "first")[0] == 4
    assert operator.run("start", waiting["id"], "--yes", "--by", "second", "--version", "7")[0] == 4
    assert operator.refunds(orders) == [0]
    assert operator.run("start", waiting["id"], "--yes", "--by", "second")[0] == 0
    assert operator.refunds(orders) == [1]


@on_kafka
def test_ctrl_c_pauses_and_a_stuck_rewind_does_not_exit_with_0(operator, monkeypatch):
    orders = operator.orders(1)
    operator.deployment.shop.fail_refunds(503)

    with monkeypatch.context() as patch:
        patch.setattr(LocalRewinds, "poll", interrupt)
        code, paused = operator.json(*operator.selection, *GO)
    assert (code, paused["status"]) == (130, "paused")
    code, stuck = operator.json("continue", paused["id"], "--yes")
    assert (code, stuck["states"]) == (4, {"stuck": 1})

    operator.deployment.shop.recover()
    assert operator.deployment.cli("workflows", "retry", orders[0], *GO, api=True)[0] == 0
    eventually(lambda: operator.run("follow", paused["id"])[0] == 0)
    assert operator.refunds(orders) == [1]


@on_kafka
def test_a_rewind_whose_command_was_killed_is_not_resumed_by_another_command(operator, monkeypatch):
    older = operator.orders(1)
    with monkeypatch.context() as patch:
        patch.setattr(LocalRewinds, "poll", lambda *_: 1 / 0)
        with pytest.raises(ZeroDivisionError):
            operator.run(*operator.selection, *GO)
    other = Operator(operator.deployment, api=False)
    newer = other.orders(1)
    assert other.run(*other.selection, *GO)[0] == 0
    assert [each["status"] for each in operator.json("list")[1]] == ["finished", "paused"]
    assert operator.refunds(older + newer) == [0, 1]


@through_api
def test_ctrl_c_also_pauses_the_consoles_rewind(operator, monkeypatch):
    operator.orders(1)
    monkeypatch.setattr("amends.console.client.api_rewinds.ApiRewinds.poll", interrupt)
    code, rewind = operator.json(*operator.selection, *GO)
    assert (code, rewind["status"] in ("paused", "finished")) == (130, True)


@through_api
def test_bad_input_starts_nothing(operator):
    code, out, _ = operator.run(*operator.selection, *GO)
    assert (code, "No workflow matches" in out) == (3, True)
    assert operator.run("show", "rw0000000")[0] == 3
    for wrong in (("--agent", "a"), ("--ids", "missing.csv"), ("--since", "1h", "--until", "2h")):
        assert operator.run(*wrong, *GO)[0] == 2
    assert operator.run("--agent", "", "--since", "1h", *GO)[0] == 2  # an unset shell variable must not select all


@through_api
def test_the_report_repeats_the_previews_warning(operator, tmp_path):
    (note := tmp_path / "note.json").write_text("1")
    with workflow(f"{operator.agent}-1", agent=operator.agent, runtime=operator.deployment.runtime):
        tools.overwrite(str(note), 2)
    code, rewind = operator.json(*operator.selection, *GO)
    assert (code, note.read_text()) == (0, "1")
    assert "The undos of crm.overwrite restore an earlier value without" in operator.run("show", rewind["id"])[1]
