"""Infer dependencies between steps from digests of the values in their inputs and outputs that could be ids.

A step depends on another if its arguments contain exactly an id that the other returned. This adds to the undo order of
calls whose declared resources differ. A false match only makes an undo wait, so the rules are generous.

These count as ids:

- anything that a call declares as an external resource id;
- a UUID, or a string of 6 to 200 characters with a digit and no whitespace (`pi_3Nk1`, `HAT001`);
- a name of 3 to 200 characters without whitespace whose parts are joined by one of `- _ / @ : . # ~ +` (`my-bucket`,
  `octo/hello`, `alice@example.com`);
- a path, channel or address that begins with `/`, `./`, `../`, `~/`, `#`, `@`, a drive or a scheme;
- an integer of six or more digits, also as a string: 1296269 and "1296269" are the same id;
- an opaque object, by the digest of its repr;
- a field name, only if it is an id by these rules and has at least three digits (`gift_card_7245904`).

These do not:

- booleans, null, fractions, bytes, numbers of up to five digits (also as strings), decimals and percentages;
- dates, times, timestamps, ISO 8601 durations, strings with whitespace, and single plain words;
- secrets.

A truncated value may have contained any id. So may an output that holds an opaque object, or that is a single string
(such as JSON, a sentence or a URL) that is long or has an id inside it.

A digest is the first 12 hex digits of a SHA-256. An event lists at most `IDS_MAX` digests, and at most `VALUES_MAX`
parts of a value are examined. Beyond either limit, the list includes `UNKNOWN_ID`, and the processor assumes that the
step may have named any id.
"""

from __future__ import annotations

import re
from collections.abc import Collection, Iterable, Iterator, Mapping
from functools import lru_cache
from hashlib import sha256
from itertools import chain
from typing import Any, NamedTuple
from uuid import UUID

from amends.schemas.payload.codec import canonical_digest, decode_payload, opaque_in
from amends.schemas.payload.placeholders import Cut, Opaque, UnreadablePayload

RULES = 1
"""The version of the rules above. Digests from different versions are not comparable. 0 means not computed."""
IDS_MAX = 32
VALUES_MAX = 2_000
UNKNOWN_ID = "*"
"""A wildcard for ids that could not be listed."""
VALUE = "="
"""The prefix of a digest of a named argument (see `values_in`). Such digests do not affect the undo order."""
# The prefixes of a change (see `name_change`), which comes first in `makes`.
FORWARD = f"{VALUE}+"
BACKWARD = f"{VALUE}-"

CREATES = f"{VALUE}<"
EDITS = f"{VALUE}~"
DELETES = f"{VALUE}>"
"""The prefixes of a change to an object that its workflow has created."""
RECORD = "^"
"""The prefix of a resource that is one record. The other resources of such a call only order the undos."""

OWN_ID_NAMES = frozenset({"id", "uuid", "pk", "number", "sid", "arn", "ts"})
"""The fields that hold an object's own id, rather than that of a related one."""

_DIGITS = 12
_CALL_DIGITS = 16
_TEXT_MAX = 200
_NUMBER_MIN = 100_000
_NUMBER_END = 10**40
_FIELD_DIGITS_MIN = 3
_ID = re.compile(r"(?=\D*\d)\S{6,200}")
_NAME = re.compile(
    r"(?=.+[-_/@:.#~+].*\w)\w[-\w/@:.#~+]*\w/?"  # no repeated group: `\w` includes `_`, so it would backtrack badly
    r"|(?:[#@]|(?:~|\.{0,2})/|[A-Za-z]:\\|\w+://)\W*\w\S*"
)
_ID_NAME = re.compile(r"(?:^|[._])(?i:id|uuid|pk|key|ref|reference|number|no|sid|arn|ts)s?$|[a-z](?:Id|ID|Number)s?$")
_WORD = re.compile(r"[\w-]{3,}")
_DIGIT = re.compile(r"\d")
_SPACE = re.compile(r"\s")
_NO_ID = re.compile(
    r"(?!\d{1,3}(?:\.\d{1,3}){3}$)"  # except IPv4 addresses, which are ids
    r"(?:[+-]?\d{1,3}(?:[.,]\d*)+%?|[+-]?\d+[.,]\d+%?|[+-]?\d+%|[+-]\d{1,5}"  # numbers
    r"|[+-]?\d+(?:[.,]\d+[eE][+-]?|[eE][+-])\d+"  # exponents; without a point or sign it may be hexadecimal
    r"|(?:\d{4}[-/.](?:0?\d|1[0-2])[-/.]\d{1,2}|\d{1,2}[-/.]\d{1,2}[-/.]\d{1,4})"  # dates
    r"(?:T[\d:.,]+(?:Z|[+-][\d:]+)?)?"  # and timestamps
    r"|\d{1,2}:\d{2}(?::\d{2}(?:[.,]\d+)?)?(?:Z|[+-][\d:]+)?"  # times of day
    r"|P(?:\d+[YMWD])*(?:T(?:\d+(?:[.,]\d+)?[HMS])+)?)"  # durations
)


def is_id(text: str) -> bool:
    """Return whether a string could be an id."""
    if not 3 <= len(text) <= _TEXT_MAX:
        return False
    if text.isdecimal():
        return len(text) >= 6
    if _SPACE.search(text) is not None or _NO_ID.fullmatch(text) is not None:
        return False
    return _ID.fullmatch(text) is not None or _NAME.fullmatch(text) is not None


@lru_cache(maxsize=1_024)
def is_id_name(name: str) -> bool:
    """Return whether the name of a parameter or field, or a dotted path, says that its value is an id."""
    return _ID_NAME.search(name) is not None


def id_fields(output: object) -> dict[str, str | int]:
    """Return the ids by which a decoded output names objects: its top-level id fields, or itself if it is one value."""
    is_bare = isinstance(output, str | int) and _is_short(output) and is_id(str(output))
    fields: dict[Any, Any] = output if isinstance(output, dict) else {"id": output} if is_bare else {}
    named = ((name, value) for name, value in fields.items() if isinstance(name, str) and is_id_name(name))
    found = [(name[:_TEXT_MAX], value) for name, value in named if type(value) in (str, int) and value != ""]
    return {name: value for name, value in found[:IDS_MAX] if _is_short(value)}


def list_values(value: Any) -> Iterator[str]:
    """Yield each plain value inside a payload, as text."""
    if value and isinstance(value, dict | list | tuple):
        for part in value.values() if isinstance(value, dict) else value:
            yield from list_values(part)
    else:
        yield str(value)


def _is_short(value: str | int) -> bool:
    """Return False for an integer that is too long to be an id. `str` refuses one of thousands of digits."""
    return isinstance(value, str) or abs(value) < 10**_TEXT_MAX


def id_digest(text: str) -> str:
    """Return the digest by which the ids of different steps are matched."""
    return sha256(text.encode("utf-8", "surrogatepass")).hexdigest()[:_DIGITS]


def ids_in(value: object) -> tuple[str, ...]:
    """Return the digests of all possible ids in a decoded value. Never raises because of its contents."""
    return bounded(_ids(value))


def ids_made(output: object, external_resource_ids: Mapping[str, str] | None = None) -> tuple[str, ...]:
    """Return the digests of a call's declared ids and of the possible ids in its decoded output.

    A declared id that does not look like an id would go unnoticed in later arguments, so it adds `UNKNOWN_ID`.
    """
    declared = [str(text) for text in (external_resource_ids or {}).values()]
    found = bounded(chain(map(id_digest, declared), _ids(output)))
    if UNKNOWN_ID in found:
        return found
    has_unseen = _hides_ids(output) if type(output) is str else opaque_in(output)
    return bounded([*found, UNKNOWN_ID]) if has_unseen or not all(map(is_id, declared)) else found


def _hides_ids(output: str) -> bool:
    words = (found[0] for found in _WORD.finditer(output))
    return len(output) > VALUES_MAX or any(word != output and is_id(word) for word in words)


def ids_recorded(payload: bytes, external_resource_ids: Mapping[str, str] | None = None) -> tuple[str, ...]:
    """Like `ids_made`, but for an encoded output."""
    try:
        output = decode_payload(payload)
    except UnreadablePayload:
        return (UNKNOWN_ID,)
    return ids_made(output, external_resource_ids)


class UndoTargetIds(NamedTuple):
    """The thing that an undo reverts, as digests.

    These rules are strict, because mistaking one thing for another would leave an effect in place. A call certainly
    refers to the target only if it names all of it.
    """

    names: frozenset[str]  # what such a call must name; if empty, no call is a certain match
    hints: frozenset[str]  # the ids among these that the step created, or all the ids if it created none

    def is_named_by(self, uses: Iterable[str]) -> bool:
        """Return whether a call with these digests certainly refers to the target."""
        return bool(self.names) and self.names.issubset(uses)

    def may_be_meant_by(self, uses: Collection[str]) -> bool:
        """Return whether a call with these digests might refer to the target."""
        parameters = _parameters(self.names)
        if parameters and parameters <= _parameters(uses):  # the call has the same parameter names
            return self.is_named_by(uses) or (len(self.names) > 1 and self.hints.issubset(uses))
        return not self.hints or not self.hints.isdisjoint(uses)


def _parameters(names: Iterable[str]) -> set[str]:
    return {name[:-_DIGITS] for name in names if name.startswith(VALUE)}


def deciding(expressions: Mapping[str, str]) -> frozenset[str]:
    """Return the names of the undo arguments that can differ between calls: those that are not JMESPath literals."""
    return frozenset(name for name, text in expressions.items() if not text.lstrip().startswith(("`", "'")))


def target_of(undo_arguments: bytes, expressions: Mapping[str, str], made: frozenset[str]) -> UndoTargetIds:
    """Return an undo's target: the ids in its arguments, and each argument together with its name.

    A single argument that consists of ids is matched by those ids alone. An undo without arguments targets everything
    that its step created.

    Args:
        expressions: The expressions from which the arguments were resolved.
        made: The ids that the step created (see `newly_made`).
    """
    ids, values = _undo_targets(undo_arguments, frozenset(expressions) - deciding(expressions))
    return UndoTargetIds(ids | values, ids & made or ids) if ids or values else UndoTargetIds(made, made)


def newly_made(makes: Iterable[str], uses: Iterable[str]) -> frozenset[str]:
    """Return the ids that a call created, excluding those that its output merely repeats from its input."""
    return frozenset(makes).difference(uses, (UNKNOWN_ID,))


@lru_cache(maxsize=2_048)
def _undo_targets(undo_arguments: bytes, literals: frozenset[str]) -> tuple[frozenset[str], frozenset[str]]:
    try:
        given = {name: value for name, value in decode_payload(undo_arguments).items() if name not in literals}
    except (UnreadablePayload, AttributeError):
        given = {}
    values = values_in(given, given)
    is_specific = len(values) == 1 and any(map(_is_made_of_ids, given.values()))
    return frozenset(ids_in(given)) - {UNKNOWN_ID}, frozenset(() if is_specific else values)


def values_in(arguments: Mapping[str, object], names: Iterable[str]) -> tuple[str, ...]:
    """Return a digest of each listed argument together with its name. Booleans and nulls are skipped.

    The name distinguishes 5 nights from booking 5, and a rule from a to b from one from b to a.
    """
    given = ((name, arguments.get(name)) for name in sorted(names))
    return tuple(
        VALUE + id_digest(name) + canonical_digest(_as_given(value))[:_DIGITS]
        for name, value in given
        if value is not None and type(value) is not bool
    )


def _as_given(value: object) -> object:
    """Convert integers and UUIDs to strings, because a model may pass back as a string what it received as a number."""
    return str(value) if isinstance(value, UUID) or (type(value) is int and abs(value) < _NUMBER_END) else value


def _is_made_of_ids(value: Any) -> bool:
    parts: list[Any] = value if type(value) is list else [value]
    return len(parts) < IDS_MAX and all(not isinstance(part, list | dict) and any(_ids(part)) for part in parts)


def name_change(record: object, before: object, after: object) -> str:
    """Name a change of a record. The opposite change has the same digest and the other prefix."""
    ends = [canonical_digest(before), canonical_digest(after)]
    return (FORWARD if ends[0] < ends[1] else BACKWARD) + canonical_digest([record, sorted(ends)])[:_CALL_DIGITS]


def call_digest(canonical: str) -> str:
    """Return the digest of a call's `canonical_call` string."""
    return sha256(canonical.encode()).hexdigest()[:_CALL_DIGITS]


def canonical_call(tool_name: str, arguments: Mapping[str, object]) -> str:
    """Return a string that equal calls share, regardless of key order, number format and Unicode normalization."""
    return f"{tool_name}\n{canonical_digest(dict(arguments))}"


def bounded(ids: Iterable[str]) -> tuple[str, ...]:
    """Return up to `IDS_MAX` distinct ids. If there were more, the last is `UNKNOWN_ID`."""
    found: dict[str, None] = {}
    for id in ids:
        found[id] = None
        if len(found) > IDS_MAX:
            return (*(name for name in list(found)[: IDS_MAX - 1] if name != UNKNOWN_ID), UNKNOWN_ID)
    return tuple(found)


def _ids(value: Any) -> Iterator[str]:
    """Yield the id digests in a decoded value. Avoids recursion, because the value may be deeply nested."""
    waiting: list[Any] = [value]
    for _ in range(VALUES_MAX):
        found = waiting.pop()
        kind = type(found)
        if kind is str:
            # A longer string is never an id, and must not fill the cache.
            if len(found) <= _TEXT_MAX and (digest := _digest_if_id(found)) is not None:
                yield digest
        elif kind is int:
            if _NUMBER_MIN <= abs(found) < _NUMBER_END:
                yield id_digest(str(found))
        elif kind is dict:
            waiting += [*found.values()][VALUES_MAX::-1]
            yield from map(id_digest, filter(_is_id_as_field, found))
        elif kind is list:
            waiting += found[VALUES_MAX::-1]
        elif kind is Cut:
            yield UNKNOWN_ID
        elif isinstance(found, (UUID, Opaque)):
            yield id_digest(found.digest if isinstance(found, Opaque) else str(found))
        if not waiting:
            return
    yield UNKNOWN_ID


@lru_cache(maxsize=8_192)
def _digest_if_id(text: str) -> str | None:
    """Cached, because an id that one step returns is usually passed to others."""
    return id_digest(text) if is_id(text) else None


@lru_cache(maxsize=1_024)
def _is_id_as_field(name: object) -> bool:
    """Field names are usually ordinary identifiers, so one counts as an id only if it has several digits."""
    return type(name) is str and len(_DIGIT.findall(name)) >= _FIELD_DIGITS_MIN and is_id(name)
