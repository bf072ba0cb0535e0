"""The agent's local view of a step and its attempts.

A resumed agent reads the history, and waits for the processor, on entering the block. It alone reports the workflow's
outcome from then on, so an agent that only helps should start a child instead.

- If amends cannot tell which of several equal recorded calls is meant, it raises `OutcomeUnknown`. A `call_id` avoids
  this.
- Give each savepoint a unique name, such as `f"round {number}"`. After a resume, the first `savepoint("round")` means
  the first one ever taken under that name, so `undo_to` could undo earlier rounds. `undo_to` raises `Rejected` if the
  name is ambiguous.
- Resume finished children with `on_existing="resume"` too; they keep their place in the undo order. Their refused or
  undone calls raise `Rejected`, so guard such a child's work with `if child.status() is not Phase.SUCCEEDED`. An
  evicted child must be replayed within `AMENDS_PRODUCER__STANDING_WITHIN_MS`, or it raises `LedgerUnavailable`.
"""

from __future__ import annotations

from functools import lru_cache

from msgspec import Struct, field

from amends.producers.model.effects import Admit, StatusView
from amends.producers.model.outcome import Call
from amends.producers.model.savepoints import IN_FLIGHT, LedgerPosition, is_rolled_back
from amends.schemas.attributes.calls import LATE, OWN_KEY
from amends.schemas.attributes.decisions import KIND
from amends.schemas.attributes.jobs import LACKS_CREDENTIAL, NOT_REPLAYABLE
from amends.schemas.contract import CallTerms, Contract, Idempotency
from amends.schemas.facts import ACCEPTED, INTERRUPTED, Decision, Resolution, StepEvent, StepStatus
from amends.schemas.payload.codec import is_cut
from amends.schemas.rules.abandoned_calls import ABANDONED_CALL
from amends.schemas.rules.repeats import can_send_again
from amends.schemas.serialization.codec import UnreadableRecord, decode_as
from amends.tools.arguments.credentials import HIDDEN
from amends.tools.runner import NOTHING_UNRECORDED, Unrecorded

# Every call compares these several times, and a global is quicker to read than an enum's attribute.
STARTED = StepStatus.STARTED
SUCCEEDED = StepStatus.SUCCEEDED

WITHOUT_EFFECT = frozenset({StepStatus.FAILED, StepStatus.NOT_EXECUTED})
MAY_HAVE_EFFECT = (SUCCEEDED, StepStatus.UNKNOWN)
ENDS = WITHOUT_EFFECT.union(MAY_HAVE_EFFECT)
_NOT_AWAITED = "amends.NotAwaited"  # the tool returned a generator or an awaitable


class KnownStep(Struct):
    """What the agent knows about one step, from its own attempts and from the ledger."""

    step_id: str
    call_id: str
    epoch: int
    first_wall_ms: int
    here: bool  # attempted by this scope
    kept: bool  # a later call may match it, so it stays in memory
    tool_name: str = ""
    call_digest: str = ""
    own_attempt: str = ""  # this scope's latest attempt
    uses: tuple[str, ...] = ()  # digests of ids, used to tell which call undoes which
    makes: tuple[str, ...] = ()
    touches: tuple[str, ...] = ()
    is_unanswered: bool = False  # an attempt has ended that may have taken effect, and no caller has got a result
    undo_arguments: bytes | None = None
    is_irreversible: bool = False
    may_destroy: bool = False  # it is declared to destroy data, or is irreversible and does not say
    unrecorded: Unrecorded = NOTHING_UNRECORDED
    requested: bool = False  # approval was requested
    attempts: dict[str, StepStatus] = field(default_factory=dict)
    positions: dict[str, LedgerPosition] = field(default_factory=dict)  # position of each attempt's STARTED
    absent: set[str] = field(default_factory=set)
    present: bool = False
    payload: bytes | None = None
    # Before-images by attempt, kept until the step is known to have succeeded.
    images: dict[str, bytes] = field(default_factory=dict)
    is_doubted: bool = False  # it has succeeded, but is made again because its effect may be gone
    is_reverted_by_hand: bool = False  # an operator has marked its `abandoned_call` incident as undone
    key: str = ""  # the caller's own idempotency key, if the first attempt had one

    @property
    def captured(self) -> bytes | None:
        """The before-image of the earliest attempt. A later image may already show that attempt's effect."""
        return self.images[min(self.images, key=self._began)] if self.images else None

    def _began(self, attempt: str) -> int:
        position = self.positions.get(attempt)
        return IN_FLIGHT if position is None else position.offset

    def open(self) -> bool:
        return STARTED in self.attempts.values()

    def may_stand(self) -> bool:
        """Return whether the step took effect or may have."""
        return self.present or self.open() or self.unknown()

    def unsent(self) -> bool:
        """Return whether approval was requested and no attempt has been sent."""
        return self.requested and all(status is StepStatus.NOT_EXECUTED for status in self.attempts.values())

    def sent_at(self) -> int:
        """Return the offset of the step's first STARTED."""
        return min((position.offset for position in self.positions.values()), default=IN_FLIGHT)

    def statuses_before(self, offset: int, but: str) -> set[StepStatus]:
        """Return the statuses of the attempts started before `offset`, except `but` and those proven absent."""
        there = (
            a
            for a, position in self.positions.items()
            if a != but and position.offset < offset and a not in self.absent
        )
        return {self.attempts[a] for a in there if a in self.attempts}

    def ended_before(self, offset: int) -> None:
        """Use `offset` as the position of every ended attempt whose STARTED was not acknowledged."""
        for attempt, position in self.positions.items():
            if position.offset == IN_FLIGHT and self.attempts.get(attempt, STARTED) is not STARTED:
                self.positions[attempt] = LedgerPosition(position.epoch, offset)

    def marked(self, status: StatusView) -> bool:
        """Return whether the step is marked for compensation and not spared, or an operator has reverted it."""
        if self.step_id in status.abandoned or self.is_reverted_by_hand:
            return True
        if not status.turns or self.step_id in status.spared:
            return False
        return is_rolled_back((p for a, p in self.positions.items() if a in self.attempts), status.turns)

    def unknown(self) -> bool:
        return any(s is StepStatus.UNKNOWN and a not in self.absent for a, s in self.attempts.items())


class KnownSteps(dict[str, KnownStep]):
    """The steps of one workflow that its agent knows, by id. Not thread-safe: the caller holds the scope's lock.

    Attributes:
        newest: By call id, the id of its latest step.
        digests: Those of all calls so far, so that a new call needs no search among the steps.
        inherited: By the digest of another scope's call, whether it has objects that cannot be recorded.
        ambiguous: By step id, why it is unclear whether a counted call that matches the step is the same call.
    """

    def __init__(self) -> None:
        self.newest: dict[str, str] = {}
        self.digests: set[str] = set()
        self.inherited: dict[str, bool] = {}
        self.ambiguous: dict[str, str] = {}

    def find(self, identity: str, status: StatusView) -> KnownStep | None:
        """Return the step that a call id names, unless a rollback has marked it."""
        step = self.get(self.newest.get(identity, ""))
        if step is not None and (not step.may_stand() or step.marked(status)):
            # Another process may have abandoned a call that this one completed, or repeated it after a rollback.
            others = (s for s in reversed(self.values()) if s.call_id == identity and s.may_stand())
            step = next((s for s in others if not s.marked(status)), step)
        if step is None or step.marked(status):
            return None
        # approval requests expire with their epoch
        return None if step.unsent() and step.epoch != status.epoch else step

    def apply(self, event: StepEvent, *, here: bool, kept: bool) -> None:
        """Update the step that an event names, or add it."""
        step = self.get(event.step_id)
        if step is None:
            step = KnownStep(event.step_id, event.call_id, event.epoch, event.timestamp_ms, here, kept)
            self[event.step_id] = step
            if event.call_id:
                self.newest[event.call_id] = event.step_id
        if event.call_id:
            self.newest.setdefault(event.call_id, event.step_id)
        if event.status in MAY_HAVE_EFFECT and not step.present:
            step.is_unanswered = not reaches_caller(event)
        before = step.attempts.get(event.attempt)
        step.tool_name = step.tool_name or event.tool_name
        if not step.call_digest:
            step.call_digest = event.call_digest
            self.digests.add(event.call_digest)
        step.requested = step.requested or event.status is StepStatus.REQUESTED
        step.undo_arguments = event.undo_arguments or step.undo_arguments
        is_taken = not step.present and event.error is not None and event.error.type == ACCEPTED
        if is_taken or event.status is SUCCEEDED:  # a 202 response is the result until a final one is known
            is_replayable = NOT_REPLAYABLE not in event.attributes or LACKS_CREDENTIAL in event.attributes
            is_whole = event.payload_digest is None and is_replayable
            step.payload = _unless_cut(event.output_payload) if is_whole and (step.kept or kept) else None
        if event.status is SUCCEEDED:
            step.present = True
            step.is_doubted = False
            step.makes = event.makes
            step.images.clear()
        if event.status is STARTED:
            step.first_wall_ms = min(step.first_wall_ms, event.timestamp_ms or step.first_wall_ms)
            step.key = step.key or event.attributes.get(OWN_KEY, "")
            if event.captured is not None and not step.present:
                step.images.setdefault(event.attempt, event.captured)
            step.attempts.setdefault(event.attempt, event.status)
        elif event.status in ENDS and before not in WITHOUT_EFFECT and before is not SUCCEEDED:
            step.attempts[event.attempt] = event.status
            if event.error is not None and event.error.type == INTERRUPTED:
                step.absent.add(event.attempt)  # the resumed tool must run again, whatever it did before its interrupt

    def resolve(self, event: Resolution) -> None:
        """Apply what a probe or an operator has found out about a step."""
        step = self.get(event.step_id or "")
        if step is None:
            return
        if event.decision is Decision.PRESENT and SUCCEEDED not in step.attempts.values():
            step.present = True
            step.makes = event.makes or step.makes
            step.payload = step.payload if event.output_payload is None else _unless_cut(event.output_payload)
            step.undo_arguments = event.undo_arguments or step.undo_arguments
        elif event.decision in (Decision.ABSENT, Decision.MARK_ABSENT):
            step.absent.update(event.attempts)
        elif event.decision is Decision.MARK_UNDONE and event.attributes.get(KIND) == ABANDONED_CALL:
            step.is_reverted_by_hand = True


def _unless_cut(payload: bytes | None) -> bytes | None:
    """Return `payload`, or None if it is truncated. A `Resolution` has no separate field that says so."""
    return None if payload is None or is_cut(payload) else payload


def reaches_caller(outcome: StepEvent) -> bool:
    """Return whether the caller gets a result with this outcome. A 202 response is one."""
    if LATE in outcome.attributes:
        return False
    if outcome.may_repeat:
        return True
    if outcome.status is SUCCEEDED or outcome.error is None:
        return outcome.status is SUCCEEDED
    has_output = outcome.output_payload is not None or outcome.payload_digest is not None
    return outcome.error.type == _NOT_AWAITED or (outcome.error.type == ACCEPTED and has_output)


def can_fetch(call: Admit | Call, payload: bytes | None, age_ms: int) -> bool:
    """Return whether a result lacks a credential, and the call's key is still valid. A request has its own rules."""
    has_key = call.own_key is None and call.contract.call.idempotency is Idempotency.KEY
    return has_key and bool(HIDDEN.search(payload or b"")) and can_send_again(call.contract, age_ms)


def has_valid_key(contract: Contract, step: KnownStep, wall_ms: int) -> bool:
    """Return whether the service would answer the step's key with its first result."""
    return contract.call.idempotency is Idempotency.KEY and can_send_again(contract, wall_ms - step.first_wall_ms)


def is_key_expired(terms: CallTerms, step: KnownStep, wall_ms: int) -> bool:
    """Return whether the step's idempotency key may have expired by the time a new request arrives.

    The service is then treated as not idempotent.
    """
    reusable_ms = terms.key_reusable_ms
    if terms.idempotency is not Idempotency.KEY or reusable_ms is None:
        return False
    return wall_ms - step.first_wall_ms >= reusable_ms


@lru_cache(maxsize=1_024)
def decoded_contract(data: bytes | None) -> Contract | None:
    """Return the contract that a STARTED event carries, or None if it has none that can be read."""
    try:
        return decode_as(Contract, data) if data else None
    except UnreadableRecord:
        return None
