"""A partition that requires signatures: live, after a restore, in a replay and in a rebuild."""

from __future__ import annotations

from dataclasses import replace

import pytest
from tests.support.partition_ledger import Ledger, contract_of
from tests.support.signing import Keys

from amends.processors.runtime.screened_partition import UPDATE_MS, ScreenedPartition
from amends.schemas.commands import Incident, IncidentState
from amends.schemas.facts import Decision, Party, Resolution, UndoStatus, WorkflowEvent, WorkflowStatus
from amends.schemas.rules.incident_decisions import UNVERIFIED_DECISION
from amends.schemas.rules.operator_actions import build_acknowledgement, destinations
from amends.schemas.serialization.codec import encode
from amends.schemas.signing.trust import Position

PAY = contract_of("pay", attempts_max=1)
ROLLBACK = WorkflowEvent("w", 0, WorkflowStatus.ROLLBACK_REQUESTED, writer=Party.PERSON, by="ann", workflow_offset=0)
RETRY = Resolution(
    "w", Decision.RETRY, Party.PERSON, "ann", step_id="s"
)  # it names no version, so any copy would apply


class SignedLedger(Ledger):
    def take_over(self, keys, *, rebuild=False):
        """Replace the processor with one that has these keys."""
        self.checkpoint()
        self.reported, done = [], -1 if rebuild else self.partition.applied_to
        self.changelog = {} if rebuild else self.changelog
        self.partition = ScreenedPartition(
            0, self.config, keys.keyring.screen, lambda *arguments: self.reported.append(arguments)
        )
        for key, value in self.changelog.items():
            self.partition.restore(key, value)
        self.partition.restored(done)
        for entry in self.entries[done + 1 :]:
            self.partition.apply_record(entry)
        self.look()

    def end(self):
        return Position((len(self.entries),), self.now_ms)

    def state(self):
        self.checkpoint()
        return dict(self.changelog)

    def reports(self):
        return [incident for incident in self.of(Incident) if incident.kind == UNVERIFIED_DECISION]

    def fail_undo(self):
        ((_, generation, attempt),) = self.commanded()[-1]
        for status in (UndoStatus.STARTED, UndoStatus.FAILED):
            self.undo("s", status, generation=generation, attempt=attempt)


@pytest.fixture
def ledger():
    made = SignedLedger()
    made.start()
    made.did("s", PAY)
    made.report(WorkflowStatus.SUCCEEDED)
    return made


@pytest.fixture
def keys(tmp_path, ledger):
    made = Keys(tmp_path, ledger.end())
    ledger.take_over(made)
    return made


@pytest.mark.parametrize("writer", [Party.PERSON, Party.PARENT])
def test_only_a_signed_request_rolls_back_a_success(ledger, keys, writer):
    ledger.append(replace(ROLLBACK, writer=writer))
    assert ledger.commanded() == []
    assert [report.attributes["claimed_by"] for report in ledger.reports()] == ["ann"]
    ledger.append(keys.sign(ROLLBACK, ledger.now_ms))
    assert ledger.commanded() == [[("s", 0, 0)]]


def test_a_copy_has_no_effect_even_on_the_next_owner(ledger, keys):
    ledger.append(keys.sign(ROLLBACK, ledger.now_ms))
    ledger.fail_undo()
    retry = keys.sign(RETRY, ledger.now_ms)
    ledger.append(retry)
    ledger.fail_undo()
    ledger.append(retry)
    ledger.take_over(keys)
    ledger.append(retry)
    assert len(ledger.commanded()) == 2
    assert "copy" in ledger.reported[0][3]
    ledger.append(keys.sign(RETRY, ledger.now_ms + 1))
    assert len(ledger.commanded()) == 3


def test_a_replay_ignores_what_the_partition_ignored(ledger, keys):
    ledger.append(ROLLBACK)
    for _ in range(2):
        ledger.now_ms += 2 * ledger.config.grace_ms
        ledger.append(WorkflowEvent("other", 0, WorkflowStatus.STARTED))
    assert not any(key.startswith(b"w\x00") for key in ledger.state())  # evicted
    ledger.append(WorkflowEvent("w", 0, WorkflowStatus.HEARTBEAT, workflow_offset=0))
    assert ledger.commanded() == []
    ledger.append(keys.sign(ROLLBACK, ledger.now_ms))
    assert ledger.commanded() == [[("s", 0, 0)]]


def test_a_rebuild_after_a_rotation_gives_the_same_state(ledger, tmp_path):
    ledger.append(ROLLBACK)  # from before signing was turned on
    ledger.fail_undo()
    keys = Keys(tmp_path, ledger.end())
    ledger.take_over(keys)
    ledger.append(keys.sign(RETRY, ledger.now_ms))
    ledger.fail_undo()
    keys.revoke("first", ledger.end())
    keys.add("second", ledger.end())
    ledger.append(keys.sign(replace(RETRY, decision=Decision.MARK_UNDONE), ledger.now_ms))
    ledger.append(keys.sign(replace(RETRY, decision=Decision.ACCEPT_LOSS), ledger.now_ms, name="second"))
    assert (len(ledger.commanded()), ledger.published_phases()[-1]) == (2, "CLOSED_WITH_LOSS")
    live = ledger.state()
    ledger.take_over(keys, rebuild=True)
    assert ledger.state() == live


def test_a_flood_is_one_incident_that_only_a_signed_acknowledgement_closes(ledger, keys):
    for number in range(300):
        ledger.append(replace(RETRY, workflow_id=f"w{number}"))
    ledger.wait(UPDATE_MS)
    assert [report.attributes["count"] for report in ledger.reports()] == ["1", "300"]
    assert ledger.of(Incident) == ledger.reports()
    ledger.take_over(keys)
    event = build_acknowledgement(ledger.reports()[0], by="ann", reason="found it", now_ms=ledger.now_ms)
    ((key, _),) = destinations(event, 1)
    ledger.append(None, raw=encode(event), key=key)
    assert ledger.reports()[-1].state is IncidentState.OPEN
    ledger.append(None, raw=encode(keys.sign(event, ledger.now_ms, key=key)), key=key)
    assert (ledger.reports()[-1].state, ledger.reports()[-1].closed_by) == (IncidentState.CLOSED, "ann")
    ledger.append(RETRY)
    assert len({report.incident_id for report in ledger.reports()}) == 2
