"""Checks the signatures of operator decisions, and writes the audit trail.

An operator's decision arrives in the ledger. The console checks its signature as a processor would, applies it to the
replayed run, and compares the run before and after. The audit entry then says whether the decision took effect.
"""

from __future__ import annotations

from collections.abc import Iterable, Mapping
from typing import NamedTuple

from amends.console.store.audit.amounts import list_stakes
from amends.console.store.audit.entries import (
    JUDGED,
    NAME_MAX,
    UNPLACED,
    UNSIGNED,
    DecisionEntry,
    pack_amounts,
    summarize_risk,
)
from amends.console.store.audit.older_entries import parse_risk_kinds
from amends.console.store.audit.tables import WAITS_FOR_ATTEMPT, store_decision
from amends.console.store.database import SHARED_ROWS, Transaction
from amends.console.store.events import portable_value
from amends.console.views.decision_outcomes import (
    APPLIED,
    CANNOT_TELL,
    CONFIRMED_BY_NOTE,
    CONFIRMS_NOTE,
    IGNORED,
    STARTED_BY_NOTE,
    UNVERIFIED,
    RunState,
    find_outcome,
    is_operator_decision,
)
from amends.console.views.money import add_money
from amends.console.views.replay import StoredRecord
from amends.kafka.records import Record
from amends.kafka.signing.keyring import Keyring
from amends.processors.aggregate.workflow import Workflow
from amends.processors.model.state.base import truncate_text
from amends.processors.state_machine.decode import read_breaker_retry
from amends.schemas.attributes.decisions import (
    ACCEPTED_RISK,
    ACCEPTED_RISK_KINDS,
    ALLOWS_NEW_KEY,
    BREAKER_RESET_TOOL,
    BULK_ID,
    CONFIRMED_BY,
    INCIDENT_ID,
    SIGNATURE,
    STARTED_BY,
)
from amends.schemas.contract import lane_of
from amends.schemas.facts import LedgerEvent, Resolution, WorkflowEvent
from amends.schemas.keys import digest, incident_id
from amends.schemas.rules.incident_decisions import UNREADABLE_COMMAND
from amends.schemas.rules.operator_actions import AGENT, LANE, SWITCHES, TOOL, Action, action_name, action_of, target_of
from amends.schemas.serialization.codec import UnreadableRecord, decode
from amends.schemas.signing.decisions import deciding_operator, needs_signature, parse_signature
from amends.schemas.signing.screen import REMEMBERED_MS, Screen

TEXT_MAX = 2_000
BULK_ID_MAX = 64
_ALLOWS_NEW_KEY_NOTE = " (no earlier attempt took effect)"


class _Outcome(NamedTuple):
    """What a decision did, as far as the console can tell when it reads the event."""

    name: str
    why: str = ""
    version: int = JUDGED
    was_deferred: bool = False


class DecisionWriter:
    """Judges and records decisions within the store's transactions. Discard it if a transaction fails."""

    def __init__(self, db: Transaction, keyring: Keyring | None) -> None:
        self.db = db
        self._keyring = keyring
        self._screens: dict[int, Screen] = {}

    def forget_partitions(self, partitions: Iterable[int]) -> None:
        for partition in partitions:
            self._screens.pop(partition, None)

    def why_ignored(self, event: LedgerEvent, record: Record) -> str:
        """Return why the signature check rejects an event, or "" if it counts."""
        if self._keyring is None or not needs_signature(event):
            return ""
        why = self._screen(self._keyring, record.partition).why_ignored(event, record)
        if not why:
            before_ms = record.appended_at_ms - REMEMBERED_MS
            self.db.execute("DELETE FROM signed WHERE part = ? AND at_ms < ?", record.partition, before_ms)
            self._keep_copy("signed", record, event)
        return why

    def _keep_copy(self, table: str, record: Record, event: LedgerEvent) -> None:
        self.db.insert_row(
            table,
            part=record.partition,
            offset=record.offset,
            at_ms=record.appended_at_ms,
            key=record.key,
            value=portable_value(record, event),
        )

    def _screen(self, keyring: Keyring, partition: int) -> Screen:
        """Return a partition's screen, which has seen the recent decisions from before a restart."""
        if partition not in self._screens:
            screen = self._screens[partition] = keyring.screen(partition)
            sql = "SELECT offset, at_ms, key, value FROM signed WHERE part = ? ORDER BY offset"
            for row in self.db.each(sql, partition):
                screen.why_ignored(decode(row.value), StoredRecord(*row))
        return self._screens[partition]

    def audit(
        self, record: Record, event: LedgerEvent, ignored: str, before: RunState | None, after: Workflow | None
    ) -> None:
        """Record a decision about a workflow, given its run before and after the decision."""
        assert isinstance(event, (Resolution, WorkflowEvent))
        outcome = _judge(event, record.offset, ignored, before, after)
        step_id = (event.step_id if isinstance(event, Resolution) else None) or ""
        step = None if after is None else after.find(step_id)
        contract = None if after is None or step is None else after.contract_of(step)
        run = event.workflow_offset if after is None else after.header.started_offset
        tool = "" if step is None else step.tool_name
        lane = "" if contract is None else lane_of(contract)
        action = action_name(event)
        undo = None if step is None else step.undo
        if outcome.name == APPLIED and undo is not None and undo.decision.pending == action:
            outcome = _Outcome(APPLIED, WAITS_FOR_ATTEMPT, was_deferred=True)
        amounts, children = list_stakes(after, step_id, event)
        identity = f"{record.partition}:{record.offset}:{event.timestamp_ms}"  # a recreated ledger repeats offsets
        total = None if children else pack_amounts(add_money(amounts))
        self._insert(identity, record, event, action, (run, step_id, tool, lane), outcome, "", total)

    def apply_broadcast(self, record: Record) -> bool:
        """Record an action on a tool, lane or incident, and return whether the record is readable.

        Such an action is written to every partition, and is listed once.
        """
        try:
            event = decode(record.value, record)
        except UnreadableRecord:
            return False
        if not isinstance(event, Resolution):
            return True
        ignored = self.why_ignored(event, record)
        if not is_operator_decision(event) or read_breaker_retry(record) is None:
            return True
        self.db.lock(SHARED_ROWS)
        if not ignored:
            self._keep_copy("controls", record, event)
        action = action_of(event)
        target = target_of(event)
        subject = event.attributes.get(BREAKER_RESET_TOOL, "")
        outcome = _Outcome(UNVERIFIED, ignored, UNSIGNED) if ignored else _Outcome(APPLIED)
        incident = event.attributes.get(INCIDENT_ID, "")
        tool = target.name if target is not None and target.kind == TOOL else subject if action is None else ""
        lane = target.name if target is not None and target.kind == LANE else ""
        if target is not None and action is Action.REDRIVE:
            incident = incident_id("", -1, UNREADABLE_COMMAND, lane)
        elif target is not None and action in SWITCHES:
            if target.kind == AGENT and not ignored:
                outcome = _Outcome(APPLIED, f"agent {target.name}")
            incident = target.incident_id
            if not ignored and not self._raise_version(f"pause {record.partition} {incident}", event.version or 0):
                outcome = _Outcome(IGNORED, "another pause or resume came first")
        identity = digest(repr((subject, event.by, event.version, event.timestamp_ms, bool(ignored))).encode())
        name = "reset_breaker" if action is None else action.value
        self._insert(identity, record, event, name, (-1, "", tool, lane), outcome, incident)
        return True

    def _raise_version(self, name: str, version: int) -> bool:
        if version <= int(self.db.read_note(name) or 0):
            return False
        self.db.write_note(name, str(version))
        return True

    def _insert(
        self,
        identity: str,
        record: Record,
        event: Resolution | WorkflowEvent,
        action: str,
        subject: tuple[int, str, str, str],
        outcome: _Outcome,
        incident: str,
        amounts: str | None = "",
    ) -> None:
        """Add an entry for a (run, step, tool, lane). With `amounts` None, `audit/completion.py` adds them up later."""
        by = deciding_operator(event)
        reason = event.reason
        if isinstance(event, Resolution):
            reason += f" (evidence: {event.evidence})" if event.evidence else ""
            if ALLOWS_NEW_KEY in event.attributes:
                reason = reason[: TEXT_MAX - len(_ALLOWS_NEW_KEY_NOTE)] + _ALLOWS_NEW_KEY_NOTE
        note, lasting_note = _build_notes(event, outcome)
        trusted_attributes = {} if outcome.name == UNVERIFIED else event.attributes
        signature = parse_signature(event.attributes.get(SIGNATURE, "")) if self._keyring else None
        run, step_id, tool, lane = subject
        entry = DecisionEntry(
            identity=identity,
            partition=record.partition,
            offset=record.offset,
            at_ms=record.appended_at_ms,
            by=truncate_text(by),
            action=action,
            workflow_id=event.workflow_id[:NAME_MAX],
            workflow_offset=run,
            step_id=step_id[:NAME_MAX],
            tool=truncate_text(tool),
            lane=truncate_text(lane),
            outcome=outcome.name,
            note=truncate_text(note),
            key_id=signature.key_id if signature else "",
            incident_id=truncate_text(incident),
            accepted_risk=event.attributes.get(ACCEPTED_RISK, "")[:TEXT_MAX],
            amounts=amounts,
            bulk_id=event.attributes.get(BULK_ID, "")[:BULK_ID_MAX],
            version=outcome.version,
            has_facts=True,
            risk_summary=_summarize_accepted_risk(action, event.attributes),
            was_deferred=outcome.was_deferred,
            lasting_note=truncate_text(lasting_note),
            started_by=truncate_text(trusted_attributes.get(STARTED_BY, "")) or None,
            confirmed_by=truncate_text(trusted_attributes.get(CONFIRMED_BY, "")) or None,
        )
        store_decision(self.db, entry, reason.strip()[:TEXT_MAX])


def _judge(event: LedgerEvent, offset: int, ignored: str, before: RunState | None, after: Workflow | None) -> _Outcome:
    if ignored:
        return _Outcome(UNVERIFIED, ignored, UNSIGNED)
    name, why = find_outcome(event, offset, before, after)
    has_run = before is not None and after is not None
    return _Outcome(name, why, JUDGED if has_run else UNPLACED)


def _build_notes(event: Resolution | WorkflowEvent, outcome: _Outcome) -> tuple[str, str]:
    """Return a decision's note, and the part of it that remains true if a processor rejects the signature."""
    if outcome.name == UNVERIFIED:
        return outcome.why + CANNOT_TELL, outcome.why
    operators: list[str] = []
    is_confirmation = isinstance(event, Resolution) and bool(event.approved_by)
    if is_confirmation and not outcome.why:
        operators.append(f"{CONFIRMS_NOTE} {event.by}")
    for name, words in ((STARTED_BY, STARTED_BY_NOTE), (CONFIRMED_BY, CONFIRMED_BY_NOTE)):
        if other := event.attributes.get(name):
            operators.append(f"{words} {other}")
    note = "; ".join(filter(None, (outcome.why, *operators)))
    return note, "; ".join(operators)


def _summarize_accepted_risk(action: str, attributes: Mapping[str, str]) -> str:
    warning = attributes.get(ACCEPTED_RISK, "")
    if ACCEPTED_RISK_KINDS in attributes:
        return summarize_risk(action, warning, attributes[ACCEPTED_RISK_KINDS].split(","))
    return summarize_risk(action, warning, parse_risk_kinds(warning))
