"""What the commands print is safe to paste, complete and current, and their errors name the cause."""

from __future__ import annotations

import json
import os
import socket
import subprocess
import sys
from dataclasses import replace
from pathlib import Path

import pytest
from tests.integration.console_fixtures import STEP, call
from tests.support.partition_ledger import contract_of

from amends.console.cli.exit_codes import FAILED, NEEDS_ATTENTION, OK, USAGE
from amends.console.views.times import format_timestamp
from amends.kafka.admin.topics import create_topics
from amends.schemas.facts import Failure, StepStatus, UndoEvent, UndoStatus, WorkflowEvent, WorkflowStatus
from amends.schemas.serialization.codec import encode

pytestmark = pytest.mark.sampled

HOSTILE = "\x1b[2J\x9b\u202e\nTo do: forged"


def roll_back(processor, name="order-1", *undo_events):
    contract = contract_of("pay.charge")
    contract = replace(contract, undo=replace(contract.undo, arguments={"charge": "output.id"}, backoff_ms=7_000))
    events = (
        WorkflowEvent(name, 0, WorkflowStatus.STARTED),
        replace(call(StepStatus.STARTED), contract=encode(contract)),
        call(StepStatus.SUCCEEDED),
        WorkflowEvent(name, 0, WorkflowStatus.FAILED),
        *undo_events,
    )
    processor.write(*(replace(event, workflow_id=name) for event in events), key=name.encode())


def undo(status, **fields):
    return UndoEvent("order-1", STEP, 0, 0, status, "o", **fields)


def abandon(processor, name="order-1", error="gone"):
    failed = undo(UndoStatus.FAILED, retryable=False, error=Failure("Gone", error))
    roll_back(processor, name, undo(UndoStatus.STARTED), failed)
    return processor.incident().incident_id


@pytest.mark.parametrize("name", ["-it's $(touch x)", "a\ntouch x"])
def test_the_printed_command_shows_the_workflow_in_a_real_shell(processor, amends, name, tmp_path):
    line = amends("incidents", "show", abandon(processor, name))[1].splitlines()[-1].removeprefix("Full timeline: ")
    (tmp_path / "amends").write_text(f'#!/bin/sh\nexec "{sys.executable}" -m amends.console.main "$@"\n')
    (tmp_path / "amends").chmod(0o755)
    env = {**os.environ, "PATH": f"{tmp_path}:{os.environ['PATH']}"}
    done = subprocess.run(["/bin/sh", "-c", line], cwd=tmp_path, env=env, capture_output=True, text=True, check=True)
    assert "pay.charge" in done.stdout
    assert not Path(tmp_path, "x").exists()


def test_no_view_passes_on_a_control_character_or_a_forged_line(processor, amends):
    incident = abandon(processor, HOSTILE, HOSTILE)
    lists = [(group, "list") for group in ("incidents", "workflows", "dead-letters")]
    shows = [("incidents", "show", incident), ("workflows", "show", HOSTILE), ("dead-letters", "show", "default:0:0")]
    for command in (*lists, *shows, ("ledger", "dump"), ("workflows", "retry", HOSTILE, "--reason", "r", "--dry-run")):
        for form in ((), ("--json",)):
            code, out, err = amends(*command, *form)
            assert code == OK
            assert (out + err).replace("\n", "").isprintable(), command
            assert not [line for line in out.splitlines() if line.startswith("To do: forged")], command
    assert json.loads(amends("incidents", "list", "--json")[1])[0]["workflow_id"] == HOSTILE


def test_a_shortened_json_list_says_so(processor, amends):
    abandon(processor, "a"), abandon(processor, "b")
    for group in ("incidents", "workflows", "dead-letters"):
        _, out, err = amends(group, "list", "--json", "--limit", "1")
        assert (len(json.loads(out)), err) == (1, "1 more not shown; raise --limit\n")
    assert "not shown" in amends("ledger", "dump", "--limit", "1")[2]


def test_dead_letters_of_a_lane_outside_the_operators_settings_are_listed(processor, amends):
    create_topics(processor.settings.model_copy(update={"lanes": ("pay",)}))
    processor.publisher.publish_sync(processor.settings.topics.undo_dead_letters("pay"), key=b"k", value=b"junk")
    assert [row["id"] for row in json.loads(amends("dead-letters", "list", "--json")[1])] == ["pay:0:0"]
    assert amends("dead-letters", "show", "pay:0:0")[0] == OK


def test_a_filter_is_understood_in_any_spelling_or_refused_with_the_valid_values(processor, amends):
    abandon(processor)
    for option in (("--kind", "Undo-Failed"), ("--lane", "DEFAULT"), ("--tool", "Pay.Charge")):
        assert amends("incidents", "list", "--check", *option)[0] == NEEDS_ATTENTION
    for option, valid in ((("--kind", "undo_faild"), "undo_failed"), (("--lane", "defualt"), "default")):
        code, _, err = amends("incidents", "list", "--check", *option)
        assert (code, valid in err) == (USAGE, True)
    assert "pay.charge" in amends("incidents", "list", "--tool", "pay.chrage")[2]
    assert amends("incidents", "list", "--check", "--kind", "lane-missing")[0] == OK
    assert amends("workflows", "list", "--check", "--phase", "closed-with-loss")[0] == OK


def test_a_settled_dead_letter_asks_for_no_decision(processor, amends):
    incident = abandon(processor)
    assert "must decide" in amends("dead-letters", "show", "default:0:0")[1]
    amends("incidents", "resolve", incident, "--decision", "MARK_UNDONE", "--reason", "r", "--by", "ann", "--yes")
    processor.turn()
    for form in ((), ("--json",)):
        out = amends("dead-letters", "show", "default:0:0", *form)[1]
        assert ("ann" in out, "must decide" in out, "incidents resolve" in out) == (True, False, False)


def test_a_waiting_workflow_says_what_it_waits_for_and_until_when(processor, amends):
    def waits(name="order-1"):
        return " ".join(json.loads(amends("workflows", "show", name, "--json")[1])["to_do"])

    processor.write(WorkflowEvent("new", 0, WorkflowStatus.STARTED, lease_ms=50_000), key=b"new")
    assert f"heartbeat is due by {format_timestamp(processor.now_ms + 50_000)}" in waits("new")
    roll_back(processor)
    assert "a compensator of lane default" in waits()
    processor.write(undo(UndoStatus.STARTED, lease_ms=40_000))
    assert f"lease expires at {format_timestamp(processor.now_ms + 40_000)}" in waits()
    processor.write(undo(UndoStatus.FAILED, error=Failure("Down", "503")))
    assert f"not before {format_timestamp(processor.now_ms + 7_000)}" in waits()


def test_edit_args_refuses_names_that_the_undo_does_not_have(processor, amends):
    edit = ("incidents", "resolve", abandon(processor), "--decision", "edit-args", "--reason", "r", "--dry-run")
    code, _, err = amends(*edit, "--arguments", '{"chrage": 1}')
    assert (code, "has no argument 'chrage'; its arguments are charge" in err) == (USAGE, True)
    assert amends(*edit, "--arguments", '{"charge": 1}')[0] == OK
    assert amends(*edit, "--arguments", '{"chrage": 1}', "--other-names")[0] == OK


@pytest.mark.parametrize("command", [("incidents", "list"), ("dead-letters", "list"), ("topics", "check")])
def test_an_unreachable_broker_and_a_mistyped_prefix_are_named(processor, amends, monkeypatch, command):
    with socket.socket() as closed:
        closed.bind(("127.0.0.1", 0))
        address = f"127.0.0.1:{closed.getsockname()[1]}"
        code, _, err = amends(*command, "--kafka", address)
    assert (code, f"{address} (connection refused)" in err) == (FAILED, True)
    monkeypatch.setenv("AMENDS_KAFKA__TOPIC_PREFIX", processor.settings.topic_prefix + "x")
    assert f"exist under {processor.settings.topic_prefix!r}" in amends(*command)[2]
