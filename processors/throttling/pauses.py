"""Operators' pauses of tools and lanes. No undo, probe or re-send is commanded for a paused target.

- Pauses have odd versions and resumes even ones. The highest version holds, so all partitions agree whatever the order
  of arrival, and a repeated or stale decision changes nothing.
- Commands that are already in the lane are withdrawn with a Timeout that the processor ignores and that fails the
  compensator's ownership check. A running attempt finishes, and a queued probe, which has no effect, may still run.
- A long pause is snapshotted to the ledger, like a long workflow, so that a rebuild finds it after the retention.
- The block of an agent is kept in the same way (`schemas.rules.blocks`).
"""

from __future__ import annotations

from collections.abc import Iterator, Sequence
from contextlib import suppress
from dataclasses import replace

from amends.processors.aggregate.workflow import Workflow
from amends.processors.model.config import PartitionConfig
from amends.processors.model.state.base import truncate_text
from amends.processors.model.state.undo import CLOSED_UNDO, UNDO_DUE
from amends.processors.output.summaries import what_to_do
from amends.processors.store.shared_incidents import SharedIncidents
from amends.schemas.attributes.decisions import TARGET, TARGET_KIND
from amends.schemas.attributes.incidents import PAUSED_BY
from amends.schemas.attributes.lanes import WITHDRAWN
from amends.schemas.attributes.workflows import RELEASE, TENANT
from amends.schemas.commands import Command, Incident, IncidentState, UndoCommand
from amends.schemas.contract import lane_of
from amends.schemas.facts import UNKNOWN_OFFSET, Resolution, Snapshot, Timeout, TimeoutKind, WorkflowEvent
from amends.schemas.rules.blocks import list_matching_blocks
from amends.schemas.rules.incident_decisions import BLOCKED_KIND, PAUSED_KIND
from amends.schemas.rules.lane_reports import NEVER_ARMED
from amends.schemas.rules.operator_actions import AGENT, LANE, TOOL, Target, target_of
from amends.schemas.serialization.codec import UnreadableRecord, decode_as, encode
from amends.schemas.text import escape_line

_VERSION_MAX = 2**30  # leaves room for a resume, whatever a forged snapshot says


class Pauses:
    """The pauses of one partition."""

    def __init__(self, config: PartitionConfig, partition: int, incidents: SharedIncidents) -> None:
        self._config = config
        self._partition = partition
        self._incidents = incidents
        self._recalled: list[tuple[int, Incident]] = []
        self.active: dict[Target, int] = {}
        """The paused targets, each with the time from which the age of its ledger record counts."""

    def apply(self, event: Resolution, target: Target, offset: int, at_ms: int) -> bool:
        """Apply a pause or resume, and return whether it is newer than what the partition knows."""
        before = self._incidents.get(target.incident_id)
        version = event.version or 0
        if version <= (0 if before is None else before.version):
            return False
        by = truncate_text(event.by)
        incident = self._build_incident(target, version, by, truncate_text(event.reason), offset, at_ms)
        if version % 2:
            self.active[target] = at_ms
            self._incidents.put(incident)
        else:
            self.active.pop(target, None)
            ended = replace(before or incident, version=version, folded_to=offset)
            lifted = "unblocked" if target.kind == AGENT else "resumed"
            self._incidents.close(ended, f"{target.kind} {target.name} has been {lifted}", by, at_ms)
        return True

    def holds(self, lane: str, tool: str) -> bool:
        """Whether the lane or the tool is paused."""
        return (LANE, lane) in self.active or (TOOL, tool) in self.active

    def find_refusal(self, started: WorkflowEvent) -> str:
        """Return the summary of a block that applies to a new workflow, or ""."""
        labels = started.attributes
        for name in list_matching_blocks(started.agent_id, labels.get(RELEASE, ""), labels.get(TENANT, "")):
            target = Target(AGENT, name)
            incident = self._incidents.get(target.incident_id) if target in self.active else None
            if incident is not None:
                return incident.summary
        return ""

    def admit(self, commands: Sequence[Command]) -> list[Command]:
        """Return the commands that no pause holds back. A batch ends before its first paused undo."""
        admitted: list[Command] = []
        for command in commands:
            if not isinstance(command, UndoCommand):
                if not self.holds(command.lane, command.tool_name):
                    admitted.append(command)
                continue
            held = (at for at, entry in enumerate(command.entries) if self.holds(command.lane, entry.tool_name))
            if entries := command.entries[: next(held, None)]:
                admitted.append(replace(command, entries=entries, at_once=command.at_once and len(entries) > 1))
        return admitted

    def _build_incident(self, target: Target, version: int, by: str, reason: str, offset: int, at_ms: int) -> Incident:
        subject = f"{target.kind} {target.name}"
        why = escape_line(reason) or "no reason given"
        summary = f"{subject} is {target.incident_kind} by {escape_line(by)}"
        effect = "No undo, probe or re-send starts for it. Agents can still make calls, and undo windows keep closing."
        if target.kind == AGENT:
            summary += f": {why}"  # the agent's error quotes it
            effect = "Its new workflows are refused."
        return Incident(
            incident_id=target.incident_id,
            kind=target.incident_kind,
            state=IncidentState.OPEN,
            version=version,
            summary=summary,
            detail=f"{escape_line(by)} {target.incident_kind} {subject}: {why}. {effect}\n"
            f"To do: {what_to_do(target.incident_kind)}",
            tool_name=target.name if target.kind == TOOL else "",
            lane=target.name if target.kind == LANE else "",
            partition=self._partition,
            folded_to=offset,
            opened_at_ms=at_ms,
            attributes={TARGET_KIND: target.kind, TARGET: target.name, PAUSED_BY: by},
        )

    # --- restore and snapshots --------------------------------------------------------------------------------------

    def recall(self, snapshot: Snapshot) -> None:
        """Note a snapshot that the scan of a truncated ledger has found."""
        if (incident := _unpack(snapshot)) is not None:
            self._recalled.append((snapshot.folded_to, incident))

    def restored(self, applied_to: int) -> None:
        """Load the pauses from the changelog, and from snapshots those that began before the ledger does."""
        for as_of, incident in self._recalled:
            if incident.folded_to <= applied_to <= as_of and self._incidents.get(incident.incident_id) is None:
                self._incidents.put(incident)
        self._recalled = []
        for incident in self._incidents.open_of_kind(PAUSED_KIND) + self._incidents.open_of_kind(BLOCKED_KIND):
            if (target := target_of(incident)) is not None:
                self.active[target] = incident.opened_at_ms

    def snapshot_due_ms(self) -> int | None:
        """Return when the next snapshot is due, or None if never."""
        after_ms = self._config.carry_after_ms
        return min(self.active.values()) + after_ms if self.active and after_ms is not None else None

    def snapshots(self, applied_to: int, now_ms: int) -> Iterator[Snapshot]:
        """Yield the snapshots that are due. Each repeats until it appears in the ledger."""
        after_ms = self._config.carry_after_ms
        for target, since_ms in list(self.active.items()):
            incident = self._incidents.get(target.incident_id)
            if incident is not None and after_ms is not None and since_ms + after_ms <= now_ms:
                self.active[target] = now_ms - after_ms + self._config.snapshot_again_ms
                yield Snapshot("", UNKNOWN_OFFSET, applied_to, encode(incident), now_ms)

    def snapshot_written(self, snapshot: Snapshot, at_ms: int) -> None:
        """Note that a snapshot has appeared in the ledger."""
        incident = _unpack(snapshot)
        target = None if incident is None else target_of(incident)
        if target is not None and target in self.active:
            self.active[target] = at_ms


def withdrawals(workflow: Workflow, target: Target, at_ms: int) -> Iterator[Timeout]:
    """Yield a Timeout for each of the workflow's undos and re-sends that may be queued in the lane for the target."""
    header = workflow.header
    for number in () if header.observe else sorted(workflow.outstanding):
        step = workflow.steps[number]
        contract = workflow.contract_of(step)
        undo = step.undo
        if contract is None or target not in ((LANE, lane_of(contract)), (TOOL, step.tool_name)):
            continue
        may_be_resent = undo is None or undo.state in CLOSED_UNDO
        if may_be_resent or (undo is not None and undo.state is UNDO_DUE):
            yield Timeout(
                header.workflow_id,
                TimeoutKind.RECONCILIATION if may_be_resent else TimeoutKind.WINDOW,
                header.epoch,
                NEVER_ARMED,
                at_ms,
                workflow_offset=header.started_offset,
                step_id=step.step_id,
                timestamp_ms=at_ms,
                attributes={WITHDRAWN: f"{target.kind} {target.name}"},
            )


def _unpack(snapshot: Snapshot) -> Incident | None:
    with suppress(UnreadableRecord):
        incident = decode_as(Incident, snapshot.state)
        target = target_of(incident)
        if target is not None and (incident.kind, incident.incident_id) == (target.incident_kind, target.incident_id):
            return incident if incident.version % 2 and 0 < incident.version < _VERSION_MAX else None
    return None
