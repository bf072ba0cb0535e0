"""Detect lanes whose commands no compensator picks up, or has the handler for.

- A lane is suspect when its commands have been repeated for `unserved_after_ms` with no event from any of its
  compensators. A compensator with a backlog reports that it is busy, which counts as such an event.
- A lane is also suspect when a tool's handler has been missing for that long.
- The processor then proposes the incident with a Timeout, and opens it on reading that Timeout, unless a compensator
  wrote in between or the Timeout is late. A processor that lags, rebuilds or has lost Kafka therefore raises no alarm,
  and a rebuild finds the incidents that it must close.

A busy compensator reports to each of its partitions every 15 seconds, and a Timeout is late after 30 seconds. All
partitions report `lane_unserved` under one id, and it is open while any partition's report is. With the cause
`not_picked_up`, it closes when a compensator writes an event or no command waits. With `handler_missing`, it closes
when the handler runs or the failed steps are resolved.
"""

from __future__ import annotations

from collections.abc import Callable, Iterator
from dataclasses import dataclass, field, replace

from amends.processors.aggregate.workflow import Workflow
from amends.processors.model.config import PartitionConfig
from amends.processors.model.state.step import Step
from amends.processors.model.state.undo import CLOSED_UNDO
from amends.processors.store.shared_incidents import SharedIncidents
from amends.processors.store.workflow_store import Slot
from amends.processors.throttling.admission import RECOUNT_MS
from amends.processors.throttling.pauses import Pauses
from amends.schemas.attributes.children import AS_OF
from amends.schemas.attributes.incidents import BREAKER_WAITING
from amends.schemas.attributes.lanes import CAUSE, UNSERVED
from amends.schemas.commands import Command, Incident, IncidentState, UndoCommand
from amends.schemas.contract import lane_of
from amends.schemas.facts import Timeout, TimeoutKind
from amends.schemas.keys import incident_id
from amends.schemas.rules.incident_decisions import LANE_UNSERVED
from amends.schemas.rules.lane_reports import HANDLER_MISSING, NEVER_ARMED, NO_HANDLER, NOT_PICKED_UP

REPUBLISH_MS = 300_000
"""How often an open incident is published again. Compaction keeps one record, which may be another partition's."""


@dataclass(slots=True)
class _Lane:
    served_offset: int = -1  # the last event from one of its compensators
    since_ms: int = 0  # when the first command after that event was sent
    sent_ms: int = 0  # when the last one was sent
    waiting: dict[Slot, tuple[int, str]] = field(default_factory=dict)  # when each run's was sent, and its step id
    missing: dict[str, dict[tuple[Slot, int], int]] = field(default_factory=dict)
    """For each tool without a handler, its steps that failed for that reason, and when each first did."""
    is_overdue: bool = False  # a command was repeated after the time limit, and no proposal has followed
    proposed_ms: int = 0
    counted_ms: int = 0
    published_ms: int = 0


class UnservedLanes:
    """The `lane_unserved` incidents of one partition.

    Args:
        throttled: Returns how many runs wait for a limit in a lane.
        at_stake: Returns the attributes for the amount that waits to be undone in a lane.
    """

    def __init__(
        self,
        config: PartitionConfig,
        partition: int,
        incidents: SharedIncidents,
        pauses: Pauses,
        throttled: Callable[[str], int],
        at_stake: Callable[[str], dict[str, str]],
    ) -> None:
        self._config = config
        self._partition = partition
        self._incidents = incidents
        self._pauses = pauses
        self._throttled = throttled
        self._at_stake = at_stake
        self._gap_ms = 2 * config.command_repeat_ms + 5_000  # without a repeat for this long, no command waits
        self._lanes = {name: _Lane() for name in sorted(config.lanes)}
        self._open: dict[str, Incident] = {}
        self._suspect: dict[str, _Lane] = {}

    def restored(self, runs: Iterator[tuple[Slot, Workflow]]) -> None:
        """Load the open incidents, and the undos that a missing handler has failed."""
        self._open = {each.lane: each for each in self._incidents.open_of_kind(LANE_UNSERVED)}
        for slot, workflow in runs if self._open else ():
            for step in workflow.steps:
                contract = workflow.contract_of(step)
                if (
                    contract is not None
                    and step.undo is not None
                    and step.undo.failures.last_error.startswith(NO_HANDLER)
                ):
                    self.answered(lane_of(contract), slot, step, step.undo.opened_at_ms, has_handler=False)

    # --- observations -----------------------------------------------------------------------------------------------

    def commanded(self, slot: Slot, command: Command, now_ms: int) -> None:
        """Note a command that is sent or repeated."""
        lane = self._lanes.get(command.lane)
        if lane is None:
            return
        if not lane.waiting or not 0 <= now_ms - lane.sent_ms <= self._gap_ms:
            lane.since_ms = now_ms
            lane.waiting = {}
        lane.sent_ms = now_ms
        lane.waiting[slot] = now_ms, command.entries[0].step_id if isinstance(command, UndoCommand) else command.step_id
        lane.is_overdue = now_ms - lane.since_ms >= self._config.unserved_after_ms and command.lane not in self._open
        if lane.is_overdue:
            self._suspect[command.lane] = lane

    def served(self, name: str, offset: int, at_ms: int) -> None:
        """Note an event from one of the lane's compensators."""
        if (lane := self._lanes.get(name)) is not None:
            lane.served_offset = offset
            lane.waiting.clear()
        if name in self._open and self._open[name].attributes[CAUSE] == NOT_PICKED_UP:
            self._close(name, "is served again", at_ms)

    def answered(self, name: str, slot: Slot, step: Step, at_ms: int, *, has_handler: bool) -> None:
        """Note the outcome of an undo, probe or re-send."""
        lane = self._lanes.get(name)
        if lane is not None and has_handler:
            lane.missing.pop(step.tool_name, None)
        elif lane is not None:
            lane.missing.setdefault(step.tool_name, {}).setdefault((slot, step.number), at_ms)
            self._suspect[name] = lane

    # --- opening ----------------------------------------------------------------------------------------------------

    def proposals(self, applied_to: int, now_ms: int) -> Iterator[Timeout]:
        """Yield a Timeout for each lane that has been suspect for long enough, under the key of a run that waits."""
        for name, lane in list(self._suspect.items()):
            if (found := self._suspicion(name, lane)) is None:
                if not lane.missing:
                    del self._suspect[name]
                continue
            due_ms, cause, slot, step_id = found
            if due_ms <= now_ms:
                lane.proposed_ms = now_ms
                lane.is_overdue = False
                yield Timeout(
                    slot.workflow_key.decode(),
                    TimeoutKind.STEP,
                    0,
                    NEVER_ARMED,
                    now_ms,
                    workflow_offset=slot.started,
                    step_id=step_id,
                    timestamp_ms=now_ms,
                    attributes={UNSERVED: name, CAUSE: cause, AS_OF: str(applied_to)},
                )

    def _suspicion(self, name: str, lane: _Lane) -> tuple[int, str, Slot, str] | None:
        """Return when to propose an incident, its cause, and a run and step that wait."""
        if name in self._open:
            return None
        again_ms = lane.proposed_ms + self._gap_ms
        if lane.waiting and lane.is_overdue:
            slot, (_, step_id) = next(reversed(lane.waiting.items()))
            return again_ms, NOT_PICKED_UP, slot, step_id
        for slot, step, at_ms in self._without_handler(name, lane):
            return max(again_ms, at_ms + self._config.unserved_after_ms), HANDLER_MISSING, slot, step.step_id
        return None

    def apply_proposal(self, event: Timeout, offset: int, at_ms: int) -> None:
        """Open the incident that a Timeout proposes, if the lane is still unserved."""
        name = event.attributes[UNSERVED]
        as_of = event.attributes.get(AS_OF, "")
        lane = self._lanes.get(name)
        if lane is None or name in self._open or self._pauses.holds(name, ""):
            return
        if at_ms - event.due_at_ms > self._config.unserved_after_ms // 2:
            lane.waiting.clear()  # the compensators may have been cut off too, so they get their full time again
        elif event.attributes.get(CAUSE) == HANDLER_MISSING:
            if any(self._without_handler(name, lane)):
                self._open_incident(name, HANDLER_MISSING, offset, at_ms)
        elif as_of.isdecimal() and len(as_of) < 20 and lane.served_offset <= int(as_of):
            self._open_incident(name, NOT_PICKED_UP, offset, at_ms)

    def _open_incident(self, name: str, cause: str, offset: int, at_ms: int) -> None:
        self._lanes[name].counted_ms = 0
        self._lanes[name].is_overdue = False
        self._open[name] = Incident(
            incident_id=incident_id("", -1, LANE_UNSERVED, name),
            kind=LANE_UNSERVED,
            state=IncidentState.OPEN,
            version=1,
            summary="",
            detail="",
            lane=name,
            partition=self._partition,
            folded_to=offset,
            opened_at_ms=at_ms,
            attributes={CAUSE: cause},
        )

    # --- publishing and closing -------------------------------------------------------------------------------------

    def update(self, now_ms: int) -> None:
        """Publish the open incidents that are new or have changed, and close those for which nothing waits."""
        if not self._open:
            return
        for name, incident in list(self._open.items()):
            lane = self._lanes.get(name)
            if lane is None or self._pauses.holds(name, ""):
                self._close(name, "is paused or no longer configured", now_ms)
                continue
            if not lane.counted_ms:  # a new owner has not repeated the commands yet
                lane.sent_ms = now_ms
            if incident.attributes[CAUSE] == HANDLER_MISSING:
                waits = any(self._without_handler(name, lane))
            else:
                waits = now_ms - lane.sent_ms <= self._gap_ms
            if not waits:
                self._close(name, "has no command that waits for a compensator or handler", now_ms)
            elif now_ms - lane.counted_ms >= RECOUNT_MS:
                lane.counted_ms = now_ms
                described = self._described(incident, lane, now_ms)
                if described != incident or now_ms - lane.published_ms >= REPUBLISH_MS:
                    self._open[name] = described
                    lane.published_ms = now_ms
                    self._incidents.put(described)

    def next_due_ms(self) -> int | None:
        """Return when `proposals` or `update` next has work without a new event, or None if never."""
        if not self._suspect and not self._open:  # fast path
            return None
        due = [found[0] for name, lane in self._suspect.items() if (found := self._suspicion(name, lane)) is not None]
        for name, incident in self._open.items():
            if name in self._lanes and incident.attributes[CAUSE] == NOT_PICKED_UP:
                due.append(self._lanes[name].sent_ms + self._gap_ms + 1)
        return min(due, default=None)

    def _close(self, name: str, why: str, at_ms: int) -> None:
        self._incidents.close(self._open.pop(name), f"lane {name} {why}", "the processor", at_ms)

    def _without_handler(self, name: str, lane: _Lane) -> Iterator[tuple[Slot, Step, int]]:
        """Yield the unresolved steps of unpaused tools whose handler is missing, and since when. Drop the others."""
        for tool, steps in list(lane.missing.items()):
            while steps and _unresolved(*(first := next(iter(steps)))) is None:
                del steps[first]
            if not steps:
                del lane.missing[tool]
            elif not self._pauses.holds(name, tool):
                yield from ((key[0], step, at_ms) for key, at_ms in steps.items() if (step := _unresolved(*key)))

    def _described(self, incident: Incident, lane: _Lane, now_ms: int) -> Incident:
        name = incident.lane
        cause = incident.attributes[CAUSE]
        if cause == HANDLER_MISSING:
            failed = list(self._without_handler(name, lane))
            waiting = len({slot for slot, _, _ in failed})
            tools = ", ".join(sorted({step.tool_name for _, step, _ in failed})[:5])
            summary = f"the compensators of lane {name} have no handler for {tools}"
            detail = (
                f"Undos, probes or re-sends of {tools} fail before anything is sent, and use up their attempts.\n"
                "To do: start the lane's compensators with the module or connection that the tool needs, then retry "
                "the undos that were abandoned meanwhile. This incident closes when the handler runs."
            )
        else:
            lane.waiting = {slot: sent for slot, sent in lane.waiting.items() if now_ms - sent[0] <= self._gap_ms}
            waiting = len(lane.waiting) + self._throttled(name)
            summary = f"no compensator picks up the commands of lane {name}"
            detail = (
                f"Undos, probes or re-sends have waited in lane {name} for over "
                f"{self._config.unserved_after_ms // 1000} seconds. They use up no attempts, but undo windows keep "
                "closing.\nTo do: start a compensator for this lane (amends compensator MODULE), or find out from its "
                "log why it does not work. The commands then run, and this incident closes."
            )
        amount = self._at_stake(name) if cause == NOT_PICKED_UP else {}
        attributes = {CAUSE: cause, BREAKER_WAITING: str(waiting), **amount}
        return replace(incident, summary=summary, detail=detail, attributes=attributes)


def _unresolved(slot: Slot, number: int) -> Step | None:
    """Return the step if it still needs an undo or an outcome."""
    workflow = slot.workflow
    if workflow is None or number >= len(workflow.steps):
        return None
    step = workflow.steps[number]
    is_awaited = number in workflow.unsure or number in workflow.probes.known
    is_open = is_awaited if step.undo is None else step.undo.state not in CLOSED_UNDO
    return step if is_open else None
