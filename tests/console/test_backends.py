"""Operator commands print the same through the console's API as they do on Kafka, and have the same effects."""

from __future__ import annotations

import contextlib
import json
import re
import uuid
from contextlib import suppress
from types import SimpleNamespace
from typing import Annotated

import pytest
from tests.console import shop as tools
from tests.console.deployment import DEADLINE_S
from tests.support.kafka_helpers import eventually

from amends.console.client import ordered_rollback
from amends.console.operations.read_topics import read_workflow_status
from amends.kafka.produce.publisher import Publisher
from amends.producers import recorder, workflow
from amends.schemas.commands import Phase
from amends.tools import Secret, irreversible

pytestmark = [pytest.mark.kafka, pytest.mark.redis, pytest.mark.sampled]

ODD_ID = "../a b/ü?x=1&y#\x1b[31m"


def wait_for_phase(deployment, workflow_id, phase):
    eventually(lambda: getattr(read_workflow_status(deployment.settings, workflow_id), "phase", None) is phase)


def fail_after_a_mail(deployment):
    """Open an incident on the lane `mail`, which has no topics, because its only tool has no undo."""

    @irreversible("mail.send", pivot=False)
    def send(to: str, token: Annotated[str, Secret]) -> str:
        return "message-7"

    name = f"mail-{uuid.uuid4().hex[:8]}"
    with suppress(ZeroDivisionError), workflow(name, runtime=deployment.runtime):
        send("customer@example.com", "hunter2-hunter2")
        raise ZeroDivisionError
    deployment.wait_for_incidents([name])
    return name


@pytest.fixture(scope="module")
def scenario(deployment):
    """A state that does not change by itself, so that two commands can be compared."""
    done = deployment.order(ODD_ID, agent="Odd_Agent", note="<b>\x1b[2J")
    stuck = deployment.stuck_refunds(3)
    with contextlib.suppress(LookupError), workflow("trip", runtime=deployment.runtime):
        with workflow("flight", runtime=deployment.runtime):
            deployment.order("seat", amount=45)
        raise LookupError
    deployment.wait_for_incidents(["trip"])
    with Publisher(deployment.settings) as publisher:
        publisher.publish_sync(deployment.settings.topics.ledger, key=b"garbled", value=b"\xff\x00garbage")
    deployment.wait_for_incidents(["garbled"])
    mailed, wire = fail_after_a_mail(deployment), deployment.request_approval()
    wait_for_phase(deployment, done, Phase.SUCCEEDED)
    letters = eventually(
        lambda: json.loads(deployment.cli("dead-letters", "list", "--workflow", stuck[0], "--json")[1])
    )
    return SimpleNamespace(
        done=done,
        mailed=mailed,
        not_unicode="\udcff",
        stuck=stuck[0],
        incident=deployment.open_incidents(stuck[0])[0].incident_id[:10],
        approval=deployment.open_incidents(wire)[0].incident_id[:10],
        letter=letters[0]["id"],
    )


def without_clock(result):
    """Blank the times that a dry run takes from the clock, and the id of a bulk preview."""
    return re.sub(r'((timestamp|expires_at)_ms\\?": |this call until )[\d :.-]+|\b[0-9a-f]{24}\b', r"\1", repr(result))


DRY = "--reason why --by bob --dry-run"


@pytest.mark.parametrize("style", ["text", "json"])
@pytest.mark.parametrize(
    ("command", "code"),
    [
        ("workflows list", 0),
        ("workflows list --phase turned --phase succeeded --limit 2 --check", 4),
        ("workflows list --agent odd-agent", 0),
        ("workflows list --agent nobody --check", 0),
        ("workflows list --with-incidents --open --since 1h", 0),
        ("workflows show {done}", 0),
        ("workflows show {stuck}", 0),
        ("workflows show trip", 0),
        ("workflows show garbled", 0),
        ("workflows show missing", 3),
        ("workflows show {not_unicode}", 2),
        ("workflows list --since 1960-01-01T00:00Z", 0),
        (f"workflows undo {{done}} {{stuck}} {DRY}", 0),
        (f"workflows undo {{stuck}} {DRY}", 4),
        (f"workflows undo missing {DRY}", 3),
        (f"workflows retry {{stuck}} {DRY}", 0),
        (f"workflows retry {{done}} {DRY}", 4),
        (f"contain --agent Odd_Agent {DRY}", 0),
        (f"contain --agent nobody {DRY}", 0),
        ("incidents list --all", 0),
        ("incidents list --kind UNDO-FAILED --tool payments.charge --lane payments --limit 2 --check", 4),
        ("incidents list --kind nonsense", 2),
        ("incidents list --lane nonsense", 2),
        ("incidents show {incident}", 0),
        ("incidents show zzz", 3),
        (f"incidents resolve {{incident}} --decision retry {DRY}", 0),
        (f"incidents resolve {{incident}} --decision edit-args --arguments [1] {DRY}", 2),
        (f'incidents resolve {{incident}} --decision edit-args --arguments {{{{"port":1,"order":"é"}}}} {DRY}', 0),
        ("approvals list --check", 4),
        ("approvals show {approval}", 0),
        ("approvals show zzz", 3),
        (f"approvals approve {{approval}} --for 5m {DRY}", 0),
        (f"approvals approve {{approval}}.7 {DRY}", 4),
        ("approvals approve {approval}.1 --reason why --by ann --yes", 4),
        (f"approvals reject {{approval}} {DRY}", 0),
        ("dead-letters list", 0),
        ("dead-letters list --lane ledger --check", 4),
        ("dead-letters show {letter}", 0),
        ("dead-letters show payments:0:999", 3),
        ("dead-letters show nonsense", 2),
        ("dead-letters show mail:0:0", 2),
        ("dead-letters list --lane mail", 2),
        ("ledger dump --workflow {done} --payloads", 0),
        ("ledger dump --workflow {stuck} --limit 2", 0),
        ("ledger dump --workflow garbled", 0),
        (f"pause --lane payments {DRY}", 0),
        (f"resume --lane payments {DRY}", 4),
        (f"workflows retry-now {{done}} {DRY}", 4),
        (f"dead-letters redrive {{letter}} {DRY}", 0),
        (f"incidents retry --tool payments.charge {DRY}", 0),
    ],
)
def test_both_backends_print_the_same(deployment, scenario, command, code, style):
    arguments = [word.format(**vars(scenario)) for word in command.split()] + ["--json"] * (style == "json")
    direct, through_api = deployment.cli(*arguments), deployment.cli(*arguments, api=True)
    assert direct[0] == code, direct
    # With a console, the runbook is a link to it.
    through_api = tuple(
        str(part).replace(f"{deployment.url}/runbook", "amends docs operations/runbook.md") for part in through_api
    )
    # Only a console can count the workflows past the grace period, or look for later ones.
    direct = (*direct[:2], re.sub("^Not included: workflows that ended before .*\n", "", direct[2]))
    direct, through_api = (
        (*each[:2], re.sub("(?m)^Later workflows .*\n", "", each[2])) for each in (direct, through_api)
    )
    assert without_clock(through_api) == without_clock(tuple(map(str, direct)))


def test_a_parent_shows_the_amount_of_its_grandchild(deployment, scenario):
    shown = deployment.cli("workflows", "show", "trip")[1]
    assert re.search(r"- - seat +TURNED +1 +45.00 EUR +45.00 EUR", shown), shown
    assert re.search(r"^at risk:? +45.00 EUR", shown, re.MULTILINE), shown


def test_a_retry_through_the_api_refunds_once_and_is_audited(deployment):
    (order,) = deployment.stuck_refunds()
    deployment.shop.recover()
    incident = deployment.open_incidents(order)[0].incident_id
    retry = ("incidents", "resolve", incident, "--decision", "retry", "--reason", "it is back", "--by", "bob", "--yes")
    code, out, _ = deployment.cli(*retry, api=True)
    assert (code, f"Written to {deployment.settings.topics.ledger}" in out) == (0, True)
    assert deployment.cli(*retry, api=True)[0] == 4
    wait_for_phase(deployment, order, Phase.COMPENSATED)
    assert deployment.shop.refunds(order) == 1
    assert "charge leaves behind: two statement lines" in deployment.cli("workflows", "show", order)[1]
    audit = deployment.cli("audit", "--workflow", order, "--json", api=True)
    assert [(row["by"], row["reason"]) for row in json.loads(audit[1])] == [("bob", "it is back")]
    assert audit == deployment.cli("audit", "--workflow", order, "--json")


def test_contain_through_the_api_undoes_only_that_agents_workflows(deployment):
    deployment.shop.recover()
    orders, other = [deployment.order(agent="rogue") for _ in range(2)], deployment.order(agent="honest")
    listing = ("workflows", "list", "--agent", "rogue", "--phase", "succeeded", "--json")
    eventually(lambda: len(json.loads(deployment.cli(*listing, api=True)[1])) == 2)
    code, out, _ = deployment.cli("contain", "--agent", "rogue", "--reason", "bad prompt", "--yes", "--json", api=True)
    assert (code, len(json.loads(out)["written"])) == (0, 2)
    for order in orders:
        wait_for_phase(deployment, order, Phase.COMPENSATED)
    assert [deployment.shop.refunds(order) for order in (*orders, other)] == [1, 1, 0]


@pytest.mark.parametrize("api", [False, True])
def test_contain_shows_its_totals_and_undoes_shared_records_newest_first(deployment, tmp_path, monkeypatch, api):
    monkeypatch.setattr(ordered_rollback, "STALLED_AFTER_S", DEADLINE_S)
    agent, path = uuid.uuid4().hex[:8], tmp_path / "customer.json"
    path.write_text(json.dumps({"plan": "free"}))
    deployment.shop.recover()
    order, names = deployment.order(agent=agent), [f"{agent}-{number}" for number in range(3)]
    for name in names:
        with workflow(name, agent=agent, runtime=deployment.runtime):
            tools.update(str(path), {"plan": name})
    assert "begin together" in deployment.cli("workflows", "undo", *names, *DRY.split(), api=api)[2]
    code, out, _ = deployment.cli("contain", "--agent", agent, "--reason", "bad prompt", "--yes", api=api)
    assert (code, "To undo: 4 calls, 25.00 EUR" in out) == (0, True)
    for name in (order, *names):
        wait_for_phase(deployment, name, Phase.COMPENSATED)
    assert (json.loads(path.read_text()), deployment.shop.refunds(order)) == ({"plan": "free"}, 1)


def test_contain_through_the_api_does_not_stop_at_a_stuck_rollback(deployment, tmp_path):
    agent, path = uuid.uuid4().hex[:8], tmp_path / "customer.json"
    path.write_text("{}")
    names = [f"{agent}-{number}" for number in range(2)]
    for name in names:
        with workflow(name, agent=agent, runtime=deployment.runtime):
            tools.update(str(path), {"plan": name})
    path.write_text(json.dumps({"plan": "changed by hand"}))
    code, out, _ = deployment.cli("contain", "--agent", agent, "--reason", "bad prompt", "--yes", "--json", api=True)
    assert (code, [each["workflow_id"] for each in json.loads(out)["requests"]]) == (0, names[::-1])
    deployment.wait_for_incidents(names)


def test_an_approval_through_the_api_lets_the_call_through(deployment):
    wire = deployment.request_approval()
    request = f"{deployment.open_incidents(wire)[0].incident_id}.1"
    assert deployment.shop.wires(wire) == 0
    assert deployment.cli("approvals", "approve", request, "--reason", "ok", "--by", "bob", "--yes", api=True)[0] == 0
    wait_for_phase(deployment, wire, Phase.SUCCEEDED)
    assert deployment.shop.wires(wire) == 1


@pytest.mark.parametrize("api", [False, True])
def test_a_misspelt_tool_gets_the_nearest_name(deployment, scenario, api):
    """The further names may differ, because only the console knows the tools that have no incident."""
    code, out, err = deployment.cli("incidents", "list", "--tool", "payments.chrage", "--json", api=api)
    assert (code, json.loads(out)) == (0, [])
    assert "the nearest names are payments.charge" in err


def test_the_page_and_the_command_show_a_transactions_rows_by_table(deployment):
    name, table = f"rows-{uuid.uuid4().hex[:8]}", 'public."<b>orders</b>"'
    tables = {table: {"inserted": 1, "updated": 24_000, "deleted": 3}}
    with workflow(name, runtime=deployment.runtime), recorder.step("postgres.transaction", {"tables": tables}) as step:
        step.succeed()

    def read_page():
        return deployment.http.get("/workflows/show", params={"id": name}).text

    eventually(lambda: "1 inserted, 24,000 updated, 3 deleted" in read_page(), DEADLINE_S)
    assert "<b>orders" not in read_page()
    for api in (False, True):
        assert f"{table} 1 24000 3" in " ".join(deployment.cli("workflows", "show", name, api=api)[1].split())
    [shown] = json.loads(deployment.cli("workflows", "show", name, "--json")[1])["steps"]
    assert shown["tables"] == [{"table": table, **tables[table]}]


def test_an_incident_prints_the_arguments_of_its_call_without_secrets(deployment, scenario):
    (incident,) = deployment.open_incidents(scenario.mailed)
    for options in ((), ("--json",)):
        out = deployment.cli("incidents", "show", incident.incident_id, *options, api=True)[1]
        assert ("customer@example.com" in out, "message-7" in out, "hunter2" in out) == (True, True, False)
    for api in (False, True):
        assert incident.incident_id[:8] in deployment.cli("incidents", "list", "--lane", "mail", api=api)[1]
        assert deployment.cli("dead-letters", "list", api=api)[2] == ""
