"""Encodes state as the processors of releases up to 0.9.0 did, in flat rows that do not name their layout."""

from operator import attrgetter

from msgspec import json

from amends.processors.model.state.base import StoredIncident, truncate_text
from amends.processors.model.state.header import Header
from amends.processors.model.state.step import BLANK_STEP, Step
from amends.processors.store.changelog import encode_step, is_live
from amends.processors.store.older_layouts import (
    _AMOUNT_KIND,
    _DRAFT,
    _NOTE_KINDS,
    _NOTE_PREFIXES,
    HEADER_COLUMNS,
    STEP_COLUMNS,
    UNDO_COLUMNS,
)
from amends.schemas._record import replace
from amends.schemas.later_updates import NO_WARNINGS
from amends.schemas.rules.amounts import money_attributes


def encode_older_header(header: Header, *, before: str | None = None) -> bytes:
    """Return a header's row in layout 8, or only the columns before the named one."""
    columns = HEADER_COLUMNS if before is None else HEADER_COLUMNS[: HEADER_COLUMNS.index(before)]
    return json.encode(attrgetter(*columns)(header))


def encode_older_step(step: Step) -> bytes:
    converted = {
        "notes": attrgetter(*_NOTE_KINDS)(step),
        "undo": step.undo and attrgetter(*UNDO_COLUMNS)(step.undo),
        "undo_arguments": None if step.undo_arguments is None else step.undo_arguments.decode(),
        "amount": step.amount and (f"{step.amount.amount:f}", step.amount.currency),
    }
    row = [converted[name] if name in converted else attrgetter(name)(step) for name in STEP_COLUMNS]
    return json.encode([int(is_live(encode_step(step))), *row])


def in_layout_2(step: Step) -> Step:
    """Return a step with its amount and notes stored as draft incidents, and without what only reports show."""
    if step.undo is not None:
        undo = replace(step.undo, residue="", recheck_at_ms=0, closed_by=None, warnings=NO_WARNINGS)
        undo = undo.with_failures(partial="", is_held_back=False, partial_warnings=NO_WARNINGS, yields_to_repeat=False)
        step = replace(step, undo=undo)
    step = step.with_handling(is_report_withdrawn=False).with_reconciliation(recheck_at_ms=0, reply_at_ms=0)
    step = step.with_decisions(edit_rejections=(), loss_accepted_by="")  # an incident opens instead of the loss
    texts = {} if step.amount is None else {_AMOUNT_KIND: " ".join(money_attributes(step.amount).values())}
    for column, kind in _NOTE_KINDS.items():
        value = attrgetter(column)(step)
        if value is True:
            texts[kind] = ""
        elif isinstance(value, str):
            texts[kind] = truncate_text(_NOTE_PREFIXES.get(column, "") + value)
    closed_at_ms = step.first_at_ms or 1  # the older releases read only whether it is non-zero
    drafts = (StoredIncident(kind, _DRAFT, text, step.first_offset, 0, closed_at_ms) for kind, text in texts.items())
    unused = {name: getattr(BLANK_STEP, name) for name in ("abandonment", "inquiry", "target")}
    return replace(step, incidents=(*step.incidents, *drafts), amount=None, **unused)
