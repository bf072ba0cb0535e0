"""What a recorded call has named, read and written, and how two calls relate. No I/O."""

from __future__ import annotations

from collections import defaultdict
from collections.abc import Iterable
from functools import cached_property
from typing import Any

from amends.schemas.contract import COMPARE, PLAIN, POSTGRES_TRANSACTION, PYTHON, Contract, lane_of
from amends.schemas.facts import Resolution, StepEvent
from amends.schemas.rules.data_flow import CREATES, OWN_ID_NAMES, RECORD, UNKNOWN_ID, VALUE, id_fields, list_values
from amends.schemas.serialization.codec import decode_as
from amends.tools.arguments.expressions import MISSING, written_by_call
from amends.tools.calling.transaction_guards import GUARDS
from amends.tools.step import step_from_events

NO_IDS = {"", "None", "True", "False", "{}", "[]"}
_RESPONSE = "_response"


class Footprint:
    """What a call has named, read and written."""

    def __init__(self, started: StepEvent, outcome: StepEvent | Resolution | None = None) -> None:
        self.step = step = step_from_events(started, outcome, key="")
        self.contract = contract = decode_as(Contract, started.contract)
        self.is_transaction = started.tool_name == POSTGRES_TRANSACTION
        guards = [given for _, given in step.input.get(GUARDS, ())] if self.is_transaction else None
        self.has_guard = bool(guards) or (contract.verify is not None and contract.verify.guards)
        may_be_ready_made = started.is_request and contract.undo is not None and contract.undo.kind == PYTHON
        self.looks_first = self.has_guard or contract.restores != PLAIN or may_be_ready_made
        self.resources = set(started.touches)
        self.records = {name for name in started.touches if name.startswith(RECORD)}
        self.is_new_record = outcome is not None and "".join(outcome.makes).startswith(CREATES)
        self.targets = self.records if self.records or self.is_new_record else self.resources - {UNKNOWN_ID}
        self.ids = {name for name in started.uses if not name.startswith(VALUE)}
        self.arguments = set(list_values(step.input))
        returned = _find_ids([step.output, step.written], self.arguments)
        self.made = returned - self.arguments
        plain_result = step.output if isinstance(step.output, str | int) else None
        self.record_ids = returned.union(list_values([plain_result, guards])) - NO_IDS
        self.is_known = step.output_known or contract.restores == COMPARE or self.is_transaction
        self.before = set(list_values(step.captured))
        written = written_by_call(contract, input=step.input, captured=step.captured, output=step.output)
        written = step.written if step.written_known else written
        self.after = set() if written is MISSING else set(list_values(written))

    @cached_property
    def changed_fields(self) -> set[str]:
        """The names of the fields that an update of a REST object has changed. It is empty if no read shows them."""
        before = self.step.captured
        after = self.step.written
        has_images = isinstance(before, dict) and isinstance(after, dict)
        if self.records and has_images:
            return _find_changed(before, after) if after.keys() > {_RESPONSE} else set()
        return set()


class LaterCalls:
    """Finds the calls that relate to an earlier one, without comparing each pair. It leaves out transactions."""

    def __init__(self, calls: Iterable[Footprint]) -> None:
        self._calls: dict[tuple[str, object], set[Footprint]] = defaultdict(set)
        for call in calls:
            for key in _list_keys(call):
                self._calls[key].add(call)

    def remove(self, call: Footprint) -> None:
        for key in _list_keys(call):
            self._calls[key].remove(call)

    def find_naming(self, earlier: Footprint) -> set[Footprint]:
        """Return the calls that have an id of an earlier call's record among their arguments."""
        return self._find("argument", earlier.record_ids)

    def find_on_record(self, earlier: Footprint) -> set[Footprint]:
        """Return the calls that name an earlier call's record, or declare it as a resource."""
        return self.find_naming(earlier) | self._find("resource", earlier.targets)

    def find_building_on(self, earlier: Footprint) -> set[Footprint]:
        """Return the calls that may have used or overwritten what an earlier one has made."""
        if earlier.is_transaction:
            return set()
        using = self._find("argument", earlier.made)
        if earlier.is_new_record or earlier.records:  # all calls to a REST service share a resource
            return using | self._find("resource", earlier.records)
        compares = earlier.contract.restores == COMPARE
        sharing = self._find("resource", earlier.resources)
        if earlier.resources and not compares:
            sharing |= self._find("declared id", earlier.ids)
        # If either call declares no resources, any undo that reads may concern the same record.
        kind = "undeclared reader" if earlier.resources else "reader"
        sharing |= self._find(kind, [None if compares else lane_of(earlier.contract)])
        if compares and earlier.after:  # the others have overwritten another value
            sharing &= self._find("before", [None, *earlier.after])
        return using | sharing

    def _find(self, kind: str, values: Iterable[object]) -> set[Footprint]:
        return set[Footprint]().union(*(self._calls[kind, value] for value in values))


def _list_keys(call: Footprint) -> list[tuple[str, object]]:
    """Return the keys under which `LaterCalls` finds a call. None stands for any value."""
    if call.is_transaction:
        return []
    lanes = [None, lane_of(call.contract)] if call.looks_first else []
    keys: dict[str, Iterable[object]] = {
        "argument": call.arguments,
        "resource": call.resources,
        "declared id": call.ids if call.resources else [],
        "reader": lanes,
        "undeclared reader": [] if call.resources else lanes,
        "before": [None] if call.step.captured is None else call.before,
    }
    return [(kind, value) for kind, values in keys.items() for value in values]


def _find_changed(before: dict[str, Any], after: dict[str, Any]) -> set[str]:
    """Return the innermost names of the fields that differ, which are the same inside an envelope."""
    names: set[str] = set()
    for name in (before.keys() | after.keys()) - {_RESPONSE}:
        old = before.get(name)
        new = after.get(name)
        if isinstance(old, dict) and isinstance(new, dict):
            names |= _find_changed(old, new)
        elif old != new:
            names.add(name.rpartition(".")[2])
    return names


def _find_ids(objects: list[Any], arguments: set[str]) -> set[str]:
    """Return the ids by which these objects name themselves, also inside an envelope."""
    for each in objects:
        if fields := id_fields(each):
            if own_names := OWN_ID_NAMES & fields.keys():
                return {str(fields[name]) for name in own_names}
            return set(map(str, fields.values())) - arguments  # those are the ids of related objects
    inner = [part for each in objects if isinstance(each, dict) for part in each.values() if isinstance(part, dict)]
    return _find_ids(inner, arguments) if inner else set()
