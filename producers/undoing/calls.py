"""A call of the work that a request for an undo covers, and what can be in its way."""

from __future__ import annotations

from typing import NamedTuple

from amends.producers.model.error_messages import ROLLBACK_PHASES
from amends.producers.undoing.receipts import UNCONFIRMED, Change, read_label
from amends.schemas.attributes.calls import UNDO_UNRESOLVED
from amends.schemas.attributes.undo_requests import PARTLY_UNDONE, RECREATED
from amends.schemas.commands import StatusRecord
from amends.schemas.contract import Contract, Effect
from amends.schemas.facts import Resolution, StepEvent
from amends.schemas.rules.undo_requests import PARTIAL, CallState, shorten
from amends.schemas.serialization.codec import decode_as


class Call(NamedTuple):
    """A call that may have taken effect. `Change` explains the last two fields."""

    task: StatusRecord
    started: StepEvent
    state: CallState
    outcome: StepEvent | Resolution | None
    is_unconfirmed: bool = False
    was_found: bool = True
    cause: str = ""

    @property
    def has_new_id(self) -> bool:
        """Whether its undo has re-created a record under a new id."""
        return shorten(self.started.step_id) in self.task.attributes.get(RECREATED, "")

    @property
    def is_left_for_good(self) -> bool:
        """Whether it is a point of no return that a failed workflow has left to an operator."""
        if self.state is not CallState.PENDING or self.started.side_effect_classification is not Effect.IRREVERSIBLE:
            return False
        return decode_as(Contract, self.started.contract).pivot is not False

    @property
    def why_unresolved(self) -> str:
        """Why its result does not give the arguments of its undo, or ""."""
        return self.outcome.attributes.get(UNDO_UNRESOLVED, "") if self.outcome else ""

    def as_change(self) -> Change:
        started = self.started
        state = UNCONFIRMED if self.is_unconfirmed and self.state is CallState.UNDOABLE else self.state.value
        if self.state is CallState.UNDONE and shorten(started.step_id) in self.task.attributes.get(PARTLY_UNDONE, ""):
            state = PARTIAL
        call_id = started.call_id.partition("#")[0]
        label = read_label(started)
        is_in_rollback = self.state is CallState.PENDING and self.task.phase in ROLLBACK_PHASES
        is_unconfirmed = self.is_unconfirmed and not is_in_rollback
        cause = self.cause or (self.why_unresolved if self.state is CallState.FINAL else "")
        return Change(started.tool_name, state, label, call_id, started, self.was_found, cause, is_unconfirmed)


class Finding(NamedTuple):
    """Why a step cannot be undone. If it `is_vague`, that is true of the step or of a transaction after it."""

    refusal: str
    cause: str = ""
    is_vague: bool = False
