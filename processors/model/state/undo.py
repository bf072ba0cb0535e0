"""The stored state of a step's undo."""

from __future__ import annotations

from enum import StrEnum
from typing import Any, Final

from amends.processors.model.state.base import NOWHERE, Row
from amends.schemas._record import replace
from amends.schemas.later_updates import NO_WARNINGS, UndoWarnings


class UndoState(StrEnum):
    """The state of a step's undo."""

    DUE = "due"  # the current attempt is granted and has not started
    OPEN = "open"  # the current attempt has STARTED
    DEAD = "dead"  # abandoned: an operator must decide
    UNDONE = "undone"
    NOTHING = "nothing"  # there was nothing to undo
    LOSS = "loss"  # an operator accepted that the effect remains


class Danger(StrEnum):
    """Why an undo is withheld (see `aggregate.safeguards`)."""

    NOT_OURS = "not_ours"  # another caller may have made the effect
    SAME_UNDO = "same_undo"  # another step's undo may revert the same effect
    LAST_COPY = "last_copy"  # it may delete the last copy of some data
    OVERWRITTEN = "overwritten"  # another workflow of its tree has written the record since
    RELIED_ON = "relied_on"  # a later turn that stays in effect may rely on the call


class ClosedBy(StrEnum):
    """What can close an undo without running it."""

    OPERATOR = "operator"
    COVER = "cover"  # the undo of another step


# A lookup through the enum class is slower than a global, and each event makes about a hundred.
UNDO_DUE: Final = UndoState.DUE
UNDO_OPEN: Final = UndoState.OPEN
UNDO_DEAD: Final = UndoState.DEAD
UNDONE: Final = UndoState.UNDONE
UNDO_NOTHING: Final = UndoState.NOTHING
UNDO_LOSS: Final = UndoState.LOSS

CLOSED_UNDO = frozenset({UndoState.UNDONE, UndoState.NOTHING, UndoState.LOSS})


class UndoFailures(Row):
    """The attempts of an undo that have not succeeded (see `steps.undo_attempts`)."""

    counted: int = 0  # attempts that count against the retry limit
    excused: int = 0  # how many of the `counted` attempts have failed because of an outage
    retry_until_ms: int = 0  # the end of `retry_within`; 0 if there is no such limit or no attempt has counted yet
    last_error: str = ""
    is_held_back: bool = False  # the processor opened its last `undo_failed` for its own reason, not after an attempt
    yields_to_repeat: bool = False  # `last_error` is the report about `Overlap.made_again_by`
    partial: str = ""  # the error of an attempt that restored a part and warned of later writes
    partial_warnings: UndoWarnings = NO_WARNINGS  # those in `partial`
    current_digest: str = ""  # of the value that its last failed comparison read

    @property
    def unexcused(self) -> int:
        return self.counted - self.excused


class Acceptance(Row):
    """An attempt that the service has accepted for later (HTTP 202)."""

    attempt: int = NOWHERE
    until_ms: int = 0  # the service's deadline; until then "still there" means "not yet"


class UndoDecision(Row):
    """What operators have decided about an undo, or must decide (see `steps.operator_decisions`)."""

    pending: str = ""  # a mark_undone or accept_loss decision that waits for the open attempt to end
    pending_by: str = ""
    late: bool = False  # an operator retried it although its window had closed
    forced: bool = False  # an operator wants it to run although others have changed or used its target
    withheld: str = ""  # the `Danger` for which it was handed to an operator
    overruled: tuple[str, ...] = ()  # the dangers that an operator has accepted


class UndoEdit(Row):
    """An operator's replacement for an undo's arguments (see `steps.undo_edits`)."""

    by: str = ""
    offset: int = NOWHERE  # of that decision
    arguments: str = ""  # as JSON


class Overlap(Row):
    """How an undo overlaps with other steps, which may revert or repeat the same effect."""

    by_agent_at_ms: int = 0  # when the agent started its own undo, which did not wait for calls to settle
    alone: bool = False  # it runs although another undo covers it, to preserve the order (`covered_order`)
    doubted_for: int = 0  # how many other steps may have undone it, as of the last check
    made_again_by: int = NOWHERE  # the last later step that it would also revert, as reported (`repeated_calls`)


NO_ACCEPTANCE: Final = Acceptance()


class Undo(Row):
    """The undo of one step. Attempts count from 0 within a generation."""

    state: UndoState = UndoState.DUE
    generation: int = 0
    floor: int = 0  # the generation in which the last new effect was discovered; an older UNDONE is ignored
    attempt: int = 0
    version: int = 0  # rises when the undo is abandoned or decided on; an operator decision names it
    doubt: bool = False  # the effect may already be undone, for example after an UNKNOWN attempt of this generation

    # The attempts of this generation.
    not_before_ms: int = 0
    started: tuple[tuple[int, int], ...] = ()  # (attempt, offset of its first STARTED) in this generation
    owner: str = ""
    opened_at_ms: int = 0
    lease_ms: int = 0
    first_opened_at_ms: int = 0  # when this generation's key was first used
    first_started_offset: int = NOWHERE  # of the first STARTED since the last new effect
    done_from_attempt: int = NOWHERE  # the first attempt that may have succeeded and that the service has not denied

    # How it has closed.
    covered_before: int = NOWHERE  # call attempts that ended before this offset were reverted when it last closed
    over_offset: int = NOWHERE  # where it closed; a call that started after this was not reverted by it
    evidence: str = ""
    closed_by: ClosedBy | None = None  # what has last closed it in place of an attempt
    residue: str = ""  # what it has reported as left behind, or the undos of a child workflow have
    warnings: UndoWarnings = NO_WARNINGS  # those in `evidence`, with which they are replaced
    recheck_at_ms: int = 0  # when to look for a request that has landed after it closed; 0: never (`undo_rechecks`)
    was_lost: bool = False  # the effect before this generation was accepted as a loss
    reported_done: bool = False  # its handler has reported success, so only a key makes another request safe

    failures: UndoFailures = UndoFailures()
    acceptance: Acceptance = NO_ACCEPTANCE
    decision: UndoDecision = UndoDecision()
    edit: UndoEdit = UndoEdit()
    overlap: Overlap = Overlap()

    def with_failures(self, **changes: Any) -> Undo:
        return replace(self, failures=replace(self.failures, **changes))

    def with_decision(self, **changes: Any) -> Undo:
        return replace(self, decision=replace(self.decision, **changes))


BLANK_UNDO: Final = Undo()
