"""What a workflow has changed, in words for its user. No I/O."""

from __future__ import annotations

from collections.abc import Iterable, Mapping
from contextlib import suppress
from dataclasses import dataclass, field, replace
from typing import Any

from amends.common.wording import notices
from amends.schemas.attributes.calls import LABEL
from amends.schemas.contract import POSTGRES_TRANSACTION, Contract
from amends.schemas.facts import StepEvent
from amends.schemas.payload.codec import UnreadablePayload, decode_payload, is_cut
from amends.schemas.rules.labels import fill_label
from amends.schemas.rules.repeats import sets_value
from amends.schemas.rules.undo_requests import PARTIAL, CallState
from amends.schemas.serialization.codec import UnreadableRecord, decode_as

UNCONFIRMED = "unconfirmed"
"""The state of a `Change` that could be undone, but may not have happened."""


@dataclass(frozen=True, slots=True)
class Change:
    """One call of a `Receipt`.

    Attributes:
        tool: The tool's name.
        state: `undoable`, or `unconfirmed` while such a call has no answer, or `stays` like an email, or `final` if it
            prevents the undo. After `undo`, it can also be `undone`, `pending` while its undo waits, or `changed` if
            someone has changed or used its effect, or `partial` if a part of its amount may remain because an operator
            has edited its undo.
        label: The contract's label with the call's values, or else the tool's name. Show it as text, not as HTML.
        call_id: The id of the model's tool call.
        was_found: False if it counts as `undone` because its undo has found nothing to do.
        cause: Why this call is in the way, such as a guard's reason, or "". It can name another customer's data, so it
            is for your application and its logs.
    """

    tool: str
    state: str
    label: str
    call_id: str
    _started: StepEvent = field(repr=False, compare=False)
    was_found: bool = True
    cause: str = ""
    _is_unconfirmed: bool = field(default=False, repr=False, compare=False)

    @property
    def arguments(self) -> Mapping[str, Any]:
        """The recorded arguments, with a digest in place of each secret. Like `result`, they are for your server."""
        return _decode(self._started.input_payload) or {}

    @property
    def result(self) -> Any:
        """The recorded result as plain data, or None. Intercepted SQL records only its tables and row counts."""
        return _decode(self._started.output_payload)

    @property
    def _shown_state(self) -> str:
        """A payment without an answer may prevent an undo or await one, but must not read as made."""
        is_unsure = self._is_unconfirmed and self.state in (CallState.STAYS, CallState.FINAL, CallState.PENDING)
        return UNCONFIRMED if is_unsure else self.state


@dataclass(frozen=True, slots=True)
class Receipt:
    """What a job or a chat's turn has changed, and whether it can be undone. `str` gives its `text`.

    Attributes:
        id: The workflow's id.
        run: The `current_run_id()` of its latest run.
        changes: The calls with effects, oldest first, also those of its sub-agents and its interrupted tries.
        until_ms: The Unix time until which they can be undone.
        reason: The `reason` of an `undo`, or that of a `succeeded` rule.
        refusal: Why it cannot be undone, or "". Nothing has changed after `unknown`, `no_consent`, `expired`,
            `too_large`, `final`, `later`, `changed` and `replaced`. Ask again after `busy` and `unchecked`, and after
            `unfinished`, when a rollback is under way or about to begin. After `missed`, the undo has run,
            but something may remain, such as a record with a new id. After `cancelled`, `again` has come too late.
        needs_operator: Whether a `pending` or missed call waits for an operator, so that asking again is useless.
    """

    id: str
    run: str = ""
    changes: tuple[Change, ...] = ()
    until_ms: int = 0
    reason: str = ""
    refusal: str = ""
    _is_from_undo: bool = field(default=False, repr=False)
    needs_operator: bool = False

    @property
    def cause(self) -> str:
        """The `cause` of each call that is in the way, with its tool."""
        return "; ".join(dict.fromkeys(f"{each.tool}: {each.cause}" for each in self.changes if each.cause))

    @property
    def can_undo(self) -> bool:
        """Whether to offer an Undo button. No service has been asked, so `undo` may still refuse."""
        return not self.refusal and any(each.state in (CallState.UNDOABLE, UNCONFIRMED) for each in self.changes)

    @property
    def is_undone(self) -> bool:
        """Whether nothing remains, except what is declared to stay."""
        return not self.refusal and all(each.state in (CallState.UNDONE, CallState.STAYS) for each in self.changes)

    def text(self, labels: Mapping[str, str] | None = None) -> str:
        """Return English sentences for the user. `labels` replaces the contracts' labels, by tool."""
        is_news = self._is_from_undo or not self.changes or self.refusal == "missed"
        is_explained = self.refusal and is_news
        is_stuck = self.needs_operator and self.refusal == "unfinished"
        listed = _merge_repeats(self.changes)
        sentences = [self._explain()] if is_explained and not is_stuck else []
        total = sum(each.label == notices.TRANSACTION for each in self.changes)
        headings = notices.AFTER_REFUSAL if is_explained else notices.HEADINGS
        if any(each.state in (CallState.UNDONE, PARTIAL) for each in listed):
            headings = headings | notices.BESIDE_UNDONE
        for state, heading in headings.items():
            changes = [each for each in listed if _choose_heading(each) == state]
            if named := _list_labels(changes, labels or {}):
                count = sum(each.label == notices.TRANSACTION for each in changes)
                if count < total and notices.TRANSACTION in named:
                    named[named.index(notices.TRANSACTION)] = notices.SOME_TRANSACTIONS.format(count, total)
                sentences.append(notices.list_labels(heading, named))
        if self.needs_operator:
            sentences.append(notices.OPERATOR)
        return " ".join(filter(None, sentences)) or notices.NO_CHANGE

    __str__ = text

    def _explain(self) -> str:
        """Return the reason for the refusal, unless a change's heading has it."""
        headings = map(_choose_heading, _merge_repeats(self.changes))
        is_named = self.refusal in (CallState.FINAL if it == notices.NOT_AUTOMATIC else it for it in headings)
        return "" if is_named else notices.REFUSALS[self.refusal]

    def as_json(self, *, causes: bool = False) -> dict[str, Any]:
        """Return the receipt for a browser. It has the `text`, but neither the `reason` nor any call's arguments.

        With `causes`, each change has its `cause`, which a customer should not see.
        """
        names = ("id", "run", "until_ms", "refusal", "can_undo", "is_undone", "needs_operator")
        plain = {name: getattr(self, name) for name in names}
        fields = ["tool", "state", "label", "call_id"]
        if causes:
            fields.append("cause")
        changes = [{name: getattr(each, name) for name in fields} for each in self.changes]
        return {**plain, "text": self.text(), "changes": changes}


def _merge_repeats(changes: Iterable[Change]) -> list[Change]:
    """Count a call that only sets the same value again, as a Retry may, as a part of the first one's change.

    The repeat gives that change its state until it is undone. Two equal bookings remain two changes.
    """
    merged: list[Change] = []
    last: dict[object, int] = {}  # by resources, a position in `merged`
    for change in changes:
        call = change._started
        at = last.get(call.touches)
        if at is None or not _sets_again(call, merged[at]._started):
            last[call.touches] = len(merged)
            merged.append(change)
        elif change.state != CallState.UNDONE:
            merged[at] = replace(change, _started=merged[at]._started)
    return merged


def _sets_again(call: StepEvent, first: StepEvent) -> bool:
    return call.call_digest == first.call_digest and sets_value(decode_as(Contract, call.contract), call.touches)


def _choose_heading(change: Change) -> str:
    """Return a key of `notices.HEADINGS`."""
    if change.cause and change._shown_state == CallState.FINAL:  # its tool has an undo, which cannot work here
        return notices.NOT_AUTOMATIC
    return change._shown_state if change.was_found else notices.NOT_FOUND


def _list_labels(changes: Iterable[Change], templates: Mapping[str, str]) -> list[str]:
    """Return one label for all the writes of each tool call, and one for all transactions that have none."""
    found = {}
    for change in changes:
        label = read_label(change._started, templates.get(change.tool))
        call = None if label == notices.TRANSACTION else (change._started.workflow_id, change.call_id)
        found[label, call] = label
    return list(found.values())


def _decode(payload: bytes | None) -> Any:
    return None if not payload or is_cut(payload) else decode_payload(payload)


def read_label(started: StepEvent, template: str | None = None) -> str:
    """Return a recorded call's label, or else its tool's name."""
    label = ""
    with suppress(UnreadablePayload, UnreadableRecord):
        template = template or decode_as(Contract, started.contract).attributes.get(LABEL, "")
        if template:
            arguments = _decode(started.input_payload) or {}
            label = fill_label(template, arguments, _decode(started.output_payload), _decode(started.captured))
    name = notices.TRANSACTION if started.tool_name == POSTGRES_TRANSACTION else started.tool_name
    return label or started.attributes.get(LABEL) or name
