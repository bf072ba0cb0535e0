"""Names the values that a call relies on and those that its undo takes back, so that workflows can be compared. No I/O.

Workflow A sets plan = pro and fails. Workflow B sets the same value, and A's undo then resets it. To notice that, the
console gives the value the same name in both workflows, although they may use different tools.

A value is usually an assignment in the call's input, such as plan = pro. A call relies on all of its assignments, and
its undo takes back those that changed the record. A field is known by its own name alone, because a tool, a request and
a read may each wrap it differently. Where the input does not show the change, as for POST /close, the tool names it.
"""

from __future__ import annotations

import re
from collections import Counter
from collections.abc import Collection, Iterable, Iterator
from typing import Any, NamedTuple

from amends.console.views.effects.claims import sets_value
from amends.processors.model.same_record import name_of
from amends.processors.model.state.step import Step
from amends.schemas.contract import COMPARE, PLAIN, Contract
from amends.schemas.facts import StepEvent
from amends.schemas.keys import digest
from amends.schemas.payload.codec import UnreadablePayload, decode_payload

_ASSIGNMENTS_MAX = 200
_WORD = re.compile(r"\w+")

Assignment = tuple[str, str]
"""A field's name, and its value as text."""


class WrittenValues(NamedTuple):
    """What the events of a call with a before-image show, and the processor's state does not keep.

    All texts except `path` are digests. Suppose that `update(id=7, plan="pro", seats=5)` finds the record
    {"plan": "free", "seats": 5}. Then `sent` has all three assignments, and `changed` has only plan = pro. Its `shape`
    stands for "update, with plan and seats". An undo that does not compare overwrites every later call of that shape.
    """

    before: str
    after: str  # or "" if it is not known
    path: dict[str, str] | None  # the parameters in the path of an HTTP request
    shape: str  # the tool, and the keys of its before-image
    sent: frozenset[str]  # the assignments in its input
    changed: frozenset[str]  # the assignments that have changed the record
    is_explicit: bool  # whether its input names a field that has changed


def read_written_values(started: StepEvent, outcome: StepEvent) -> WrittenValues:
    """Read a call's values. `outcome` is its latest event, which can also be `started`."""
    given = _decode(started.input_payload)
    captured = _decode(started.captured)
    written = outcome.written or started.written
    before = Counter(_list_assignments(captured))
    after = Counter(_list_assignments(_decode(written)))
    path = None
    if started.is_request and isinstance(given, dict) and isinstance(given.get("path"), dict):
        path = {name: str(value) for name, value in given["path"].items()}
        given = given.get("body") or given.get("query") or {}
        after |= Counter(_list_assignments(_decode(outcome.output_payload)))
    requested = list(dict.fromkeys(_list_assignments(given)))[:_ASSIGNMENTS_MAX]
    sent = _spell_as_stored(requested, after)

    # The input may have more than the record's fields, such as a reason. A bare array has the name "".
    fields = {"", *(name for name, _ in before + after)}
    explicit = [(name, value) for name, value in sent if name in fields]
    if explicit:
        changed = [each for each in explicit if each not in before or after[each] > before[each]]
    elif isinstance(captured, dict):
        old_fields = {name for name, _ in before}
        changed = [(name, value) for name, value in after - before if name in old_fields]
    else:  # The image is one value, so its argument names it. Unrelated flags would often look alike.
        new_values = {value for _, value in after - before} - {"true", "false", "None"}
        changed = [(name, value) for name, value in sent if value in new_values]
    return WrittenValues(
        before=digest(started.captured or b"")[:16],
        after=digest(written)[:16] if written else "",
        path=path,
        shape=name_of(started.tool_name, sorted(map(str, captured)) if isinstance(captured, dict) else ()),
        sent=_name_each(sent),
        changed=_name_each(changed[:_ASSIGNMENTS_MAX]),
        is_explicit=bool(explicit and changed),
    )


def list_values(step: Step, contract: Contract, values: WrittenValues) -> tuple[set[str], set[str]]:
    """Return the names of the values that a call relies on, and of those that its undo takes back."""
    relied_on = set(values.sent)
    taken_back = set(values.changed)
    if contract.restores == PLAIN and sets_value(step, contract):  # the undo overwrites whatever a later call has set
        return relied_on | {values.shape}, taken_back | {values.shape}

    if contract.restores == COMPARE:
        result = name_of(step.tool_name, values.after)
        has_changed = values.before != values.after
        if sets_value(step, contract) or not has_changed:  # any other call may only have moved a counter
            relied_on.add(result)
    elif values.path is not None and contract.restores != PLAIN:
        result = name_of(step.tool_name)
        has_changed = bool(values.changed)
        relied_on.add(result)
    else:
        return set(), set()
    if has_changed and not values.is_explicit:
        taken_back.add(result)
    return relied_on, taken_back


def list_texts(payload: bytes | None) -> set[str]:
    """Return the values in a payload, without their fields' names and their case."""
    return {value.casefold() for _, value in _list_assignments(_decode(payload))}


def _list_assignments(value: object, name: str = "") -> Iterator[Assignment]:
    """Yield the leaves of a value. An array counts as a whole, and so does each of its items."""
    if isinstance(value, dict):
        for key, part in value.items():
            yield from _list_assignments(part, _last_word(key))
        return
    yield name, str(value).lower() if isinstance(value, bool) else str(value)  # a form sends flags and numbers as text
    for item in value if isinstance(value, list) else ():
        if isinstance(item, dict) and "op" in item:  # an operation of JSON Patch or SCIM
            yield from _list_assignments(item.get("value"), _last_word(item.get("path")))
        else:
            yield name, str(item)


def _spell_as_stored(requested: Iterable[Assignment], stored: Collection[Assignment]) -> list[Assignment]:
    """Give each assignment the case in which the record holds it, since a service may store "USD" as "usd"."""
    spellings = {_fold_case(each): each for each in stored}
    return [each if each in stored else spellings.get(_fold_case(each), each) for each in requested]


def _fold_case(assignment: Assignment) -> Assignment:
    name, value = assignment
    return name, value.casefold()


def _last_word(path: object) -> str:
    return "".join(_WORD.findall(str(path))[-1:])


def _name_each(assignments: Iterable[Assignment]) -> frozenset[str]:
    return frozenset(map(name_of, assignments))


def _decode(payload: bytes | None) -> Any:
    try:
        return decode_payload(payload or b"{}")
    except UnreadablePayload:
        return {}
