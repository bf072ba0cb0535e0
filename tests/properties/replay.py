"""Applies generated events to the state machine, optionally with a crash and a restore, and collects its output."""

from __future__ import annotations

from tests.support.event_samples import Appended, partition

from amends.processors.output.outbox import command_name
from amends.processors.state_machine.partition import Partition
from amends.schemas.commands import DeadLetter, Incident, ProbeCommand, ResendCommand, StatusRecord, UndoCommand
from amends.schemas.serialization.codec import decode

LATER_MS = 3_000


def poll_output(machine: Partition, now_ms: int) -> list[object]:
    """Return the records that the state machine sends now, including timeouts."""
    outputs = [*machine.timeouts(now_ms), *machine.outputs(now_ms)]
    return [decode(e.value or b"") for e in outputs if not e.topic.startswith("dlq.amends.ledger")]


def replay(records: list[Appended], restored_before: int | None = None) -> tuple[Partition, list[object]]:
    """Apply all records and collect the output, with a checkpoint and a crash before record `restored_before`."""
    machine, kept, sent = partition(), dict[bytes, bytes | None](), list[object]()
    for number, record in enumerate(records):
        if number == restored_before:
            kept.update(machine.changes())
            machine = restored(kept, machine.applied_to)
        machine.apply_record(record)
        sent.extend(poll_output(machine, record.appended_at_ms))
    for round_ in range(1, 4):
        sent.extend(poll_output(machine, records[-1].appended_at_ms + round_ * LATER_MS))
    return machine, sent


def restored(kept: dict[bytes, bytes | None], folded_to: int) -> Partition:
    machine = partition()
    for key, value in kept.items():
        machine.restore(key, value)
    machine.restored(folded_to)
    return machine


def state_of(machine: Partition) -> tuple[object, ...]:
    workflow = machine.workflow("w")
    return () if workflow is None else (workflow.header, tuple(workflow.steps))


def decided(sent: list[object]) -> set[object]:
    """Return the decisions in the output without their times and offsets, which differ when a command is repeated."""
    names: set[object] = set()
    for record in sent:
        match record:
            case UndoCommand():
                names.update(("undo", e.step_id, e.generation, e.attempt, e.key, e.arguments) for e in record.entries)
            case ProbeCommand() | ResendCommand():
                names.add(command_name(record))
            case StatusRecord():
                names.add(("echo", record.phase, record.epoch, record.answers_offset))
            case Incident():
                names.add(("incident", record.incident_id, record.state, record.version))
            case DeadLetter():
                names.add(("dead", record.step_id, record.generation, record.attempt))
            case _:
                pass
    return names
