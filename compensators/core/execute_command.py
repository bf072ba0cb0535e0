"""Execute a command: claim each undo, check ownership, run it and record the outcome. No I/O.

The stages of an undo are: claim it in the idempotency registry (`claim_and_run_undos`), write STARTED, check ownership
in the ledger, check the clock, run the handler (with `verify` before and after, if needed), wait until the outcome is
acknowledged, and record it in the registry. The process may crash between any two effects.

- The registry only saves work. Only its "busy" answer is trusted, because that costs no more than a delay. Its record
  of finished attempts may be stale, so the ownership check decides. A compensator that loses the check has run nothing
  and writes nothing more.
- After a crash before STARTED, the attempt is unused and the command is delivered again. After STARTED, the attempt is
  used up, and the processor notices when its lease expires. After the outcome, a second delivery finds the outcome in
  its ownership check.
- Undos are never retried here. The processor is in charge of attempts, backoff and retry limits.
- An owned attempt always gets an outcome: UNDONE, NOTHING_TO_UNDO, FAILED, UNKNOWN, RELEASED (unused) or DEFERRED.

A batch continues as long as each undo closes. With `at_once`, all its undos are started together and share one
ownership check, and those that are owned but not reached are RELEASED. In such a batch, the first attempt of an undo
that is safe to repeat does not make the next undo wait for the acknowledgement of its outcome. All outcomes are
acknowledged before the command finishes.

The first attempts of consecutive PostgreSQL transactions in such a batch are offered to their handler together.
"""

from __future__ import annotations

from amends.compensators.core.effects import (
    Claim,
    LedgerEntry,
    ReadClock,
    Report,
    Send,
    Settle,
    Steps,
    Unreadable,
    Unwritten,
    Write,
    Written,
    await_sent_acked,
    read_back,
    write_until_acked,
)
from amends.compensators.core.idempotency_registry import (
    NO_FENCE,
    Busy,
    ClaimAnswer,
    ClaimGranted,
    ClaimRequest,
    Closing,
    Done,
    Ended,
    State,
)
from amends.compensators.core.ownership import CLOSING, Lost, Owned, OwnershipResult, Released, check_undo_ownership
from amends.compensators.core.reconciliation import decide_probe, decide_resend
from amends.compensators.core.undo_attempt import ClaimedAttempt, run_undo_attempts
from amends.schemas.commands import Command, ProbeCommand, ResendCommand, UndoCommand, UndoEntry
from amends.schemas.contract import POSTGRES_TRANSACTION
from amends.schemas.facts import UndoEvent, UndoStatus

_SETTLED_AS = {
    UndoStatus.UNDONE: State.DONE,
    UndoStatus.NOTHING_TO_UNDO: State.DONE,
    UndoStatus.UNKNOWN: State.IN_DOUBT,
    UndoStatus.FAILED: State.FAILED,
    UndoStatus.RELEASED: State.FAILED,
    UndoStatus.DEFERRED: State.FAILED,
}

_EVIDENCE_CHARACTERS = 500


def decide(command: Command, owner: str, by: str) -> Steps[Report]:
    """Return the generator of effects that executes `command`.

    Args:
        owner: A globally unique id of this delivery. A re-send also uses it as its attempt id.
        by: The compensator's instance name, which is shown to operators.
    """
    match command:
        case UndoCommand():
            return decide_undo(command, owner)
        case ProbeCommand():
            return decide_probe(command, by)
        case ResendCommand():
            return decide_resend(command, owner, by)


def decide_undo(command: UndoCommand, owner: str) -> Steps[Report]:
    """Run a batch of undos, starting them one by one or all at once. Stop at the first that does not close."""
    groups = [command.entries] if command.at_once else [(entry,) for entry in command.entries]
    ends: list[tuple[str, str]] = []
    for group in groups:
        closed = yield from claim_and_run_undos(command, group, owner, ends)
        if not closed:
            break
    return Report(tuple(ends))


def claim_and_run_undos(
    command: UndoCommand, entries: tuple[UndoEntry, ...], owner: str, ends: list[tuple[str, str]]
) -> Steps[bool]:
    """Claim `entries` in the idempotency registry, then start and run them in order. Return whether all closed."""
    group = command.workflow_id
    requests = tuple(ClaimRequest(entry.key, entry.attempt, owner, entry.lease_ms, group) for entry in entries)
    answers: tuple[ClaimAnswer, ...] = yield Claim(requests)
    members: list[ClaimedAttempt] = []
    stopped_early = len(answers) < len(entries)
    for entry, answer in zip(entries, answers, strict=False):
        match answer:
            case ClaimGranted(fence=fence):
                members.append(ClaimedAttempt(command, entry, owner, fence))
            case Done() | Ended():
                # The registry may remember another ledger, or this one before a restore. The processor granted this
                # attempt, so it was still open when the command was computed. The ownership check covers the rest.
                members.append(ClaimedAttempt(command, entry, owner, NO_FENCE))
            case Busy():
                ends.append((entry.tool_name, "busy"))
                stopped_early = True
                break
    closed = (yield from _start_and_run(command, members, ends)) if members else True
    return closed and not stopped_early


def _start_and_run(command: UndoCommand, members: list[ClaimedAttempt], ends: list[tuple[str, str]]) -> Steps[bool]:
    """Write STARTED for the claimed undos, check ownership and run the owned ones. Return whether all closed."""
    started_at_ms: int = yield ReadClock()
    acks: tuple[Written | Unwritten, ...] = yield Write(tuple(member.event(UndoStatus.STARTED) for member in members))
    own_offsets = [ack.offset for ack in acks if isinstance(ack, Written)]
    if not own_offsets:
        # STARTED may be in the ledger anyway. If so, the processor notices when the unused attempt's lease expires.
        ends.extend((member.entry.tool_name, "not started") for member in members)
        return False
    # Reading before writing would let two compensators both find nothing. After writing, the later sees the earlier.
    events = yield from read_back(command.as_of, own_offsets, members[0].owner)
    if isinstance(events, Unreadable):
        ends.extend((member.entry.tool_name, "not read back") for member in members)
        return False
    sent: list[tuple[ClaimedAttempt, UndoEvent]] = []
    unreached: list[tuple[ClaimedAttempt, str]] = []
    going = True
    outcomes: list[UndoEvent] = []  # of the next members
    offered = len(members)
    checked = [(member, _check_ownership(member, ack, events)) for member, ack in zip(members, acks, strict=True)]
    for place, (member, ownership) in enumerate(checked):
        match ownership:
            case Lost():
                ends.append((member.entry.tool_name, "lost"))
                going = going and ownership.closed
            case Released(reason=reason):
                unreached.append((member, reason))
                going = False
            case Owned() if going or outcomes:
                if not outcomes:
                    following = _list_joinable(checked[place : place + offered])[1:]
                    outcomes = yield from run_undo_attempts(member, started_at_ms, *following)
                    offered = 2 * len(outcomes)  # a failed merge then wastes little work
                outcome = outcomes.pop(0)
                going = outcome.status in CLOSING
                sent.append((member, outcome))
                yield Send((outcome,))
                # If the next handler always hangs or ends the process, it must not cost this undo all its attempts.
                if not outcomes and (member.entry.attempt > 0 or not can_repeat_later(member.entry)):
                    yield from _record_outcomes(sent, ends)
            case Owned():
                unreached.append((member, "an earlier undo in the batch did not close"))
    yield from _record_outcomes(sent, ends)
    yield from _release(unreached, ends)
    return going


def _list_joinable(checked: list[tuple[ClaimedAttempt, OwnershipResult]]) -> list[UndoEntry]:
    """Return the leading undos that one database transaction may run: owned first attempts on the same terms."""
    first = checked[0][0].entry
    joinable = []
    for member, ownership in checked:
        entry = member.entry
        is_first = not (entry.generation or entry.attempt or entry.forced)
        is_alike = entry.arguments == first.arguments and entry.lease_ms == first.lease_ms
        if not (entry.handler == POSTGRES_TRANSACTION and isinstance(ownership, Owned) and is_first and is_alike):
            break
        joinable.append(entry)
    return joinable


def _check_ownership(
    member: ClaimedAttempt, ack: Written | Unwritten, events: tuple[LedgerEntry, ...]
) -> OwnershipResult:
    if isinstance(ack, Unwritten):
        return Lost(closed=False)
    return check_undo_ownership(member.command, member.entry, member.owner, ack.offset, events)


def _release(unreached: list[tuple[ClaimedAttempt, str]], ends: list[tuple[str, str]]) -> Steps[None]:
    if not unreached:
        return
    events = [member.event(UndoStatus.RELEASED, evidence=reason) for member, reason in unreached]
    yield from write_until_acked(tuple(events))
    for (member, _), event in zip(unreached, events, strict=True):
        ends.append((member.entry.tool_name, UndoStatus.RELEASED.value))
        yield _settlement(member, event)


def can_repeat_later(entry: UndoEntry) -> bool:
    """Return whether the undo gives the same result if it is repeated after later undos of its batch.

    That happens after a crash before its outcome is acknowledged. A service that takes the key answers as before, and a
    commutative undo has no further effect. An undo that first reads external state, however, may see changes that the
    later undos made.
    """
    return entry.verify is None and not entry.compares


def _record_outcomes(sent: list[tuple[ClaimedAttempt, UndoEvent]], ends: list[tuple[str, str]]) -> Steps[None]:
    """Wait until the queued outcomes are in the ledger, then record them in the idempotency registry."""
    if not sent:
        return
    yield from await_sent_acked(tuple(outcome for _, outcome in sent))
    for member, outcome in sent:
        yield _settlement(member, outcome)
        ends.append((member.entry.tool_name, outcome.status.value))
    sent.clear()


def _settlement(member: ClaimedAttempt, outcome: UndoEvent) -> Settle:
    closed = None
    if outcome.status in CLOSING:
        evidence = outcome.evidence[:_EVIDENCE_CHARACTERS]
        closed = Closing(outcome.attempt, outcome.status, outcome.owner, outcome.verified, evidence)
    entry = member.entry
    state = _SETTLED_AS[outcome.status]
    return Settle(entry.key, entry.attempt, member.fence, state, closed, member.command.workflow_id)
