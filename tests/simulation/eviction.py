"""Works out what is lost when ledger records expire, given that closed workflows get no snapshot."""

from __future__ import annotations

from collections.abc import Iterable
from itertools import dropwhile

from tests.simulation.ledger_history import Case, apply_with_replays, runs_of

from amends.processors.model.config import PartitionConfig
from amends.processors.state_machine.partition import Partition
from amends.schemas.commands import Phase

CLOSED = (Phase.COMPENSATED, Phase.CLOSED_WITH_LOSS, Phase.SUCCEEDED)
GONE = "start_gone"


def unrecoverable_runs(case: Case, owner: Partition, config: PartitionConfig, workflow_ids: Iterable[str]) -> set[int]:
    """Return the start offsets of the runs that the processor cannot reconstruct after records have expired.

    The checker reads the whole ledger, so it disagrees with the processor about four kinds of run:

    1. A closed run whose start expired before a zombie wrote to it. The processor opens an incident.

    2. A run that the processor began at a rejected STARTED, because the run that rejected it had expired. The checker
    knows it only from a snapshot.

    3. A run whose STARTED, to the processor, resumed a run of the second kind that has since closed.

    4. Later runs of an id whose expired run a zombie reopened. A STARTED then resumes the old run for the checker, but
    begins a new one for the processor.
    """
    found: set[int] = set()
    for workflow_id in workflow_ids:
        replayed = case.runs(workflow_id)
        slots = owner._slots
        held = [slots.hot(slot) for slot in slots.of(workflow_id.encode()) if slot.pending_replay is None]
        begun = [w.header for w in held if w.header.phase is not Phase.NONE]
        begun += [w.header for w in replayed if w.header.started_offset not in case.begun]  # possibly evicted by now
        lost = {
            w.header.started_offset
            for w in held
            if w.header.phase is Phase.NONE and any(incident.kind == GONE for _, incident in w.list_open_incidents())
        }
        refused = {h.started_offset for h in begun if h.phase in CLOSED and h.started_offset not in case.begun}
        found |= refused
        replayed = [workflow for workflow in replayed if workflow.header.started_offset not in refused]
        for workflow in replayed:
            at, at_ms = workflow.header.started_offset, workflow.header.started_at_ms
            had_closed = at in lost and _had_closed(case, config, workflow_id, at)
            earlier = [w.header.phase in CLOSED for w in replayed if w.header.started_offset < at]
            is_begun = any(header.started_offset == at for header in begun)
            resumed = [h for h in begun if h.started_offset < at and h.phase in CLOSED and h.closed_at_ms > at_ms]
            if had_closed or (resumed and earlier and all(earlier) and not is_begun):
                found.add(at)
            if had_closed:
                later = [w.header.started_offset for w in replayed if w.header.started_offset > at]
                found.update(dropwhile(case.begun.__contains__, later))
    return found


def _had_closed(case: Case, config: PartitionConfig, workflow_id: str, started_offset: int) -> bool:
    machine = Partition(case.number, config)
    for record in case.ledger:
        apply_with_replays(machine, record, case.ledger, 0)
        if record.key == workflow_id.encode() and any(
            w.header.started_offset == started_offset and w.header.phase in CLOSED
            for w in runs_of(machine, workflow_id)
        ):
            return True
    return False
