"""Decides whether two calls concern the same record, for the processor and the console. No I/O.

`set_plan(customer=7)` and `PATCH /customers/7` may write one record, but the ledger has no name for it. A call shows
its record in these ways, of which the first is the most exact:

1. It writes an object of a declared REST resource (`named_records`). Its service only orders the undos.
2. Its tool declares `resources`.
3. Its undo takes some values from its input (`record_address`). 7 and "7" are one id, as are a UUID and its string.

The processor must not overlook a match, so it asks what two calls *may* share. It replays old ledgers with those
functions, so their answers must never change. The console names workflows to an operator, so it needs evidence.
"""

from __future__ import annotations

import json
from collections.abc import Iterable, Mapping, Set
from functools import lru_cache
from typing import NamedTuple
from uuid import UUID

from amends.processors.model.state.step import Step
from amends.schemas.contract import Contract, find_reads
from amends.schemas.payload.codec import UnreadablePayload, decode_payload
from amends.schemas.rules.data_flow import (
    CREATES,
    OWN_ID_NAMES,
    RECORD,
    UNKNOWN_ID,
    VALUE,
    id_digest,
    id_fields,
    newly_made,
)

_ID_TYPES = (str, int, UUID)
_PLAIN_TYPES = (str, int)


class RecordName(NamedTuple):
    """A name under which the calls of all workflows to one record can be stored."""

    ids: str
    collection: str = ""  # Only a request shows it. Two names match unless both have one and these differ.


def declared_resources(step: Step) -> set[str]:
    return set(() if step.flow is None else step.flow.touches)


def named_records(step: Step) -> set[str]:
    """Return the objects of declared REST resources that a step writes."""
    return _only_records(declared_resources(step))


def record_address(
    step: Step, contract: Contract | None, source: str = "input", types: tuple[type, ...] = _ID_TYPES
) -> frozenset[str]:
    """Return the ids that the step's undo takes from the call's input, or from its "output"."""
    if contract is None or contract.undo is None or step.undo_arguments is None:
        return frozenset()
    texts = contract.undo.arguments.items()
    names = tuple(name for name, text in texts if source in text and getattr(find_reads(contract, text), source))
    return _read_values(step.undo_arguments, names, types) if names else frozenset()


def record_keys(step: Step, contract: Contract) -> set[str]:
    """Return the digests that together identify a call's record."""
    declared = declared_resources(step)
    return declared - _services(step) if declared else as_resources(record_address(step, contract))


def name_record(step: Step, contract: Contract, path: Mapping[str, str] | None) -> RecordName:
    """Name a call's record by its ids, which a tool and a request share even though their resources differ.

    `path` has the parameters in a request's URL. Without ids, only an equal call matches.
    """
    declared = sorted(declared_resources(step))
    if path is None:
        return RecordName(name_of(sorted(record_address(step, contract)) or declared or step.call_digest))
    ids = sorted(set(path.values())) or sorted(named_records(step))
    return RecordName(name_of(ids or step.call_digest), name_of(declared, sorted(path)))


def created_ids(step: Step, output: bytes | None) -> set[str]:
    """Return the digests by which later requests name the REST object that a step has created."""
    try:
        fields = id_fields(decode_payload(output)) if output and _has_created(step) else {}
    except UnreadablePayload:
        return set()
    own = [value for name, value in fields.items() if name in OWN_ID_NAMES]
    return {id_digest(str(value)) for value in own or fields.values()}


def is_same_record(step: Step, ours: Set[str], theirs: Set[str]) -> bool:
    """Whether a step that wrote the digests `ours` shares a record with a call that wrote `theirs`."""
    services = _services(step)
    shared = {*ours} & theirs
    is_request = bool(services & theirs or _only_records(theirs))
    if named_records(step) and is_request:  # two collections can have the same id
        return bool(_only_records(shared))
    return bool(shared - services)


def may_be_same_record(one: Step, our_contract: Contract | None, other: Step, their_contract: Contract | None) -> bool:
    """Whether two overwrites may concern one record, or a record and a part of it. One that names nothing may."""
    if declared_resources(one) and declared_resources(other):
        if named_records(one) and named_records(other) and not _has_created(one):  # any record may refer to a new one
            return _overlap(named_records(one), named_records(other))
        return may_share_resource(one, other)
    # Earlier releases compared a UUID only among all of a call's ids, below.
    ours = record_address(one, our_contract, types=_PLAIN_TYPES)
    theirs = record_address(other, their_contract, types=_PLAIN_TYPES)
    if ours and theirs:
        return _is_within(ours, theirs) or _is_within(theirs, ours)
    ours = _ids(one)
    theirs = _ids(other)
    return not ours or not theirs or _overlap(ours, theirs)


def may_share_resource(one: Step, other: Step) -> bool:
    return _overlap(declared_resources(one), declared_resources(other))


def may_touch_the_same(one: Step, other: Step) -> bool:
    """Whether two calls of any kind share a resource or, if either declares none, use the same tool.

    A child workflow as `other` may touch anything.
    """
    ours = declared_resources(one)
    theirs = declared_resources(other)
    is_same = bool(ours & theirs) if ours and theirs else one.tool_name == other.tool_name
    return is_same or other.child is not None


def made_record_of(creation: Step, overwrite: Step) -> bool:
    """Whether `overwrite` names an id that `creation` produced, or both declare the same resource.

    Some names, such as an issue's number, do not look like ids, so only the declared resource shows the connection.
    """
    flow = creation.flow
    if flow is None:
        return False
    shares_resource = bool(declared_resources(creation) & declared_resources(overwrite))
    return shares_resource or not newly_made(flow.makes or (), flow.uses).isdisjoint(_ids(overwrite))


def list_needs(step: Step) -> set[str]:
    """Return the names by which a call can rely on an earlier one, which has them in `list_provisions`."""
    return set() if step.flow is None else {*_ids(step), *_own_resources(step)}


def list_provisions(step: Step, contract: Contract | None) -> set[str]:
    """Return a call's resources and the ids in its result. If its undo takes some of those ids, only they count."""
    made = set(() if step.flow is None else newly_made(step.flow.makes or (), step.flow.uses))
    addressed = made.intersection(map(id_digest, record_address(step, contract, "output")))
    return (addressed or made) | _own_resources(step)


def _own_resources(step: Step) -> set[str]:
    return declared_resources(step) - _services(step) - {UNKNOWN_ID}


def works_on_record_of(later: Step, step: Step, contract: Contract | None) -> bool:
    """Whether a later call names the record that a step's undo looks for, and not just its service or collection."""
    if _has_created(later):
        return False
    returned = record_address(step, contract, "output")
    names = as_resources(returned) | set(map(id_digest, returned))
    if later.tool_name != step.tool_name and not later.generated_id:
        names |= _own_resources(step)
    return not names.isdisjoint(declared_resources(later) | _ids(later))


def as_resources(values: Iterable[str]) -> set[str]:
    """Return the digests that values have as declared resources."""
    return {id_digest(json.dumps(value, ensure_ascii=False)) for value in values}


def name_of(*parts: object) -> str:
    return id_digest(repr(parts))


def _services(step: Step) -> set[str]:
    """Return what a call to a declared REST resource shares with every other call to its service."""
    records = named_records(step)
    return declared_resources(step) - records if records or _has_created(step) else set()


def _has_created(step: Step) -> bool:
    return bool(step.flow and step.flow.makes and step.flow.makes[0].startswith(CREATES))


def _only_records(names: Iterable[str]) -> set[str]:
    return {name for name in names if name.startswith(RECORD)}


def _overlap(ours: Set[str], theirs: Set[str]) -> bool:
    return UNKNOWN_ID in ours or UNKNOWN_ID in theirs or not ours.isdisjoint(theirs)


def _ids(step: Step) -> frozenset[str]:
    return frozenset(() if step.flow is None else (name for name in step.flow.uses if not name.startswith(VALUE)))


def _is_within(part: frozenset[str], whole: frozenset[str]) -> bool:
    """Whether each value of `whole` is also one of `part`, or a path that leads to one."""
    return all(value in part or any(each.startswith((f"{value}/", f"{value}.")) for each in part) for value in whole)


@lru_cache(maxsize=2_048)
def _read_values(undo_arguments: bytes, names: tuple[str, ...], types: tuple[type, ...]) -> frozenset[str]:
    try:
        values = [decode_payload(undo_arguments).get(name) for name in names]
        return frozenset(str(value).rstrip("/") for value in values if type(value) in types)
    except (UnreadablePayload, AttributeError, ValueError):  # `str` refuses an integer of thousands of digits
        return frozenset()
