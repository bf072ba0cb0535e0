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

from amends.producers.model.effects import Admit, Pending, Recorded, StatusView
from amends.producers.model.outcome import Call
from amends.producers.model.savepoints import IN_FLIGHT, LedgerPosition, is_rolled_back
from amends.schemas.contract import CallTerms, Contract, Idempotency
from amends.schemas.facts import StepStatus
from amends.schemas.rules.repeats import can_send_again
from amends.schemas.serialization.codec import UnreadableRecord, decode_as
from amends.tools.arguments.credentials import HIDDEN
from amends.tools.runner import NOTHING_UNRECORDED, Unrecorded

# Every call compares these several times, and a global is quicker to read than an enum's attribute.
STARTED = StepStatus.STARTED
SUCCEEDED = StepStatus.SUCCEEDED

WITHOUT_EFFECT = frozenset({StepStatus.FAILED, StepStatus.NOT_EXECUTED})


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


def result_for_repeat(call: Admit, step: KnownStep, wall_ms: int) -> Recorded | Pending | None:
    """Return the result for a call that matches `step`, or None if the call should be made."""
    terms = call.contract.call
    keyed = terms.idempotency is not Idempotency.NEITHER
    if step.present:
        return Recorded(step.step_id, step.payload)
    if step.open() and (not keyed or step.attempts.get(step.own_attempt) is STARTED):
        return Pending(step.step_id, open=True)
    if not (step.open() or step.unknown()):
        return None
    if not keyed or is_key_expired(terms, step, wall_ms):
        return Pending(step.step_id, open=False)
    if call.contract.captures and step.captured is None:
        return Pending(step.step_id, open=False)  # a new before-image might show the step's own effect
    return None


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
