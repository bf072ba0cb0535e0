"""Resolve an undo's arguments from JMESPath expressions over a step.

An expression can read `input`, `output`, `captured` and `external_resource_ids`. The component that learns the call's
outcome resolves the arguments and records them.

Arguments are never guessed. If a required value is missing, null or was not recorded (too large, secret or not
serializable), all the arguments stay unresolved, with a reason. Expressions that read the outcome wait for it, because
`output.id || input.id` would otherwise pick the wrong value. An encrypted secret resolves to its digest, which the
compensator replaces with the decrypted value.

State and commands hold at most `ARGUMENTS_BYTES_MAX` of arguments. A large one is recorded as a `Reference`, and the
compensator evaluates its expression again on the recorded step. It then needs a result that was recorded whole.

Expressions are checked at import. For unresolved arguments, the agent logs a warning when the call
returns, and a rollback opens an incident that quotes it. A parameter with a default may stay without a value. A
parameter annotated `Step` receives the whole step, and such an undo waits for the call's outcome. The probe is also
asked if a successful call's result lacks an argument of the undo.
"""

from __future__ import annotations

import re
from collections.abc import Iterable, Iterator, Mapping
from dataclasses import replace
from functools import lru_cache
from hashlib import sha256
from typing import Any, Final, cast

import jmespath
from jmespath.exceptions import JMESPathError
from jmespath.parser import ParsedResult

from amends.schemas._record import Record
from amends.schemas.attributes.contracts import READS, WHOLE_STEP
from amends.schemas.contract import COMPARE, Contract, Reads, guess_reads
from amends.schemas.payload.codec import (
    Cut,
    Opaque,
    SecretDigest,
    canonical,
    contains_not_kept,
    decode_payload,
    decoded_form,
    encode_payload,
    holds_lost_value,
    leaves,
    opaque_in,
)
from amends.schemas.payload.encrypted import encrypted_parameters
from amends.schemas.payload.placeholders import Reference, ResultReference
from amends.tools.arguments.live_objects import LiveObject, id_class_in, searchable
from amends.tools.step import Step

ROOTS = ("input", "output", "captured", "external_resource_ids")
OUTCOME_ROOTS = frozenset({"output", "external_resource_ids"})
ARGUMENTS_BYTES_MAX = 4_096
_REFERENCE_BYTES = 128  # a reference to a smaller value would save nothing
SEARCH_ERRORS = (JMESPathError, ArithmeticError, TypeError, ValueError, RecursionError)
"""The exceptions that an expression can raise on unexpected data."""
# A name has at most one short number, at the end of a word: "s3_key", but not "sk_4eC39H".
_FIELD_NAME = re.compile(r"(?=.{1,40}$)(?:[^\W\d]|-)+(?:\d{1,3}(?:[_-](?:[^\W\d]|-)*)?)?")
_FIELDS_SHOWN_MAX = 30


class Missing:
    """The type of `MISSING`, which marks an unknown outcome. None cannot, because a call may return it."""

    def __repr__(self) -> str:
        return "MISSING"


MISSING: Final = Missing()


class Resolved(Record):
    """An undo's arguments, both decoded and as the bytes that are recorded."""

    arguments: dict[str, Any]
    data: bytes
    id_classes: tuple[tuple[str, str], ...] = ()  # (argument, class name) for those that came from id objects


class Unresolved(Record):
    """The reason why an undo's arguments cannot be resolved. It contains no argument values."""

    reason: str


@lru_cache(maxsize=10_000)
def compile_expression(text: str) -> ParsedResult:
    """Return the compiled JMESPath expression.

    Raises:
        JMESPathError: The expression is invalid.
    """
    return jmespath.compile(text)


@lru_cache(maxsize=10_000)
def _plain_path(text: str) -> tuple[str, ...]:
    """Return the names in a dotted path such as `output.charge.id`, or () for any other expression."""
    node = cast("dict[str, Any]", compile_expression(text).parsed)
    fields = node["children"] if node["type"] == "subexpression" else [node]
    return tuple(field["value"] for field in fields) if all(field["type"] == "field" for field in fields) else ()


def argument_named_by(text: str) -> str | None:
    """Return `name` if the expression is exactly `input.name`, otherwise None."""
    path = _plain_path(text)
    return path[1] if len(path) == 2 and path[0] == "input" else None


def search(text: str, root: Mapping[str, Any]) -> Any:
    """Evaluate an expression against `root`. Return None if it matches nothing.

    Raises:
        JMESPathError, ArithmeticError, TypeError, ValueError, RecursionError: The expression fails on this data.
    """
    path = _plain_path(text)
    if not path:
        return compile_expression(text).search(root)
    found: Any = root
    for name in path:  # nearly every expression is a dotted path, and the JMESPath interpreter is ten times slower
        if not isinstance(found, (dict, LiveObject)):
            return None
        found = found.get(name)
    return found


def search_or_none(text: str, root: Mapping[str, Any]) -> Any:
    """Like `search`, but return None if the expression fails."""
    try:
        return search(text, root)
    except SEARCH_ERRORS:
        return None


@lru_cache(maxsize=10_000)
def paths_read(text: str) -> frozenset[tuple[str, ...]]:
    """Return the paths that an expression reads from the root, up to their first index or projection.

    For example, `output.a[0].b` reads ("output", "a"). The empty path means the whole root.
    """
    return frozenset(_reads(cast("dict[str, Any]", compile_expression(text).parsed)))


_FROM_LEFT = frozenset(
    {"index_expression", "projection", "value_projection", "filter_projection", "flatten", "pipe", "slice"}
)


def _reads(node: dict[str, Any]) -> Iterator[tuple[str, ...]]:
    kind = node["type"]
    children = node.get("children", [])
    if kind == "field":
        yield (node["value"],)
    elif kind == "subexpression" and children[0]["type"] == "field":
        yield tuple(_leading_fields(children))
    elif kind == "subexpression" or kind in _FROM_LEFT:
        yield from _reads(children[0])  # the right side reads from the result of the left side, not from the root
    elif kind in ("current", "identity"):
        yield ()
    elif kind not in ("literal", "expref", "index"):
        for child in children:
            yield from _reads(child)


def _leading_fields(children: list[dict[str, Any]]) -> Iterator[str]:
    """Yield the names up to the first index or projection: `a` and `b` for `a.b[0].c`."""
    for child in children:
        plain = child["type"] == "field"
        while child["type"] in _FROM_LEFT:  # `b[0]` is parsed as one child, with the field nested inside it
            child = child["children"][0]
        if child["type"] == "field":
            yield child["value"]
        if not plain:
            return


def with_parsed_reads(contract: Contract) -> Contract:
    """Return the contract with the attributes that tell processors, which parse no expression, what each one reads."""
    stated = {}
    for text in filter(None, (contract.existed_when, *(contract.undo.arguments.values() if contract.undo else ()))):
        roots = {path[0] for path in paths_read(text) if path}
        guess = guess_reads(text)
        if (reads := Reads(guess.input or roots == {"input"}, "output" in roots, "captured" in roots)) != guess:
            stated[READS + text] = " ".join(root for root, is_read in reads._asdict().items() if is_read)
    return replace(contract, attributes={**contract.attributes, **stated}) if stated else contract


def needs_outcome(contract: Contract) -> bool:
    """Return whether the undo's arguments depend on the call's outcome."""
    if contract.undo is None:
        return False
    # A compare-and-restore undo needs only the before-image, which is recorded before the call.
    if contract.attributes.get(WHOLE_STEP) == "yes" and not contract.undo.arguments and contract.restores != COMPARE:
        return True
    return any(map(needs_outcome_for, contract.undo.arguments.values()))


@lru_cache(maxsize=10_000)
def needs_outcome_for(text: str) -> bool:
    """Return whether an expression reads anything that only the call's outcome provides."""
    return any(not path or path[0] in OUTCOME_ROOTS for path in paths_read(text))


def select_read(texts: Iterable[str], root: str, value: Any) -> Any:
    """Return the "input" or the "output" with null in each field that no expression reads, since it may be large."""
    if type(value) is not dict:
        return value
    names = _list_read(tuple(texts), root)
    unread = [name for name in value if type(name) is str and (name,) not in names]
    return value if () in names else value | dict.fromkeys(unread)


@lru_cache(maxsize=10_000)
def _list_read(texts: tuple[str, ...], root: str) -> set[tuple[str, ...]]:
    try:
        return {path[1:2] for text in texts for path in paths_read(text) if path[:1] in ((), (root,))}
    except SEARCH_ERRORS:  # a stored contract may have an invalid expression
        return {()}


def resolve(
    contract: Contract,
    *,
    input: object,
    output: object = MISSING,
    captured: object = None,
    external_resource_ids: Mapping[str, str] | None = None,
) -> Resolved | Unresolved:
    """Return the undo's arguments, or the reason why they cannot be resolved.

    Accepts live or decoded values, and never raises because of their contents.
    """
    if contract.undo is None:
        return Unresolved(f"{contract.tool_name} has no undo")
    if output is MISSING and needs_outcome(contract):
        return Unresolved("the outcome of the call is not known, and the undo needs its result")
    texts = tuple(contract.undo.arguments.values())
    root = {
        "input": searchable(select_read(texts, "input", input)) if _list_read(texts, "input") else None,
        "output": None if output is MISSING else searchable(select_read(texts, "output", output)),
        "captured": None if captured is None else decoded_form(captured),
        "external_resource_ids": dict(external_resource_ids) if external_resource_ids else {},
    }
    arguments: dict[str, Any] = {}
    id_classes: tuple[tuple[str, str], ...] = ()
    for name, text in contract.undo.arguments.items():
        try:
            value = search(text, root)
        except SEARCH_ERRORS as error:
            return Unresolved(f"{name} = {text} fails on the recorded data: {type(error).__name__}")
        if (value is None or "to_string" in text) and (hidden := _hidden_part(text, root, is_text=value is not None)):
            return _not_kept(name, text, hidden)
        if type(value) in (str, int):  # the usual id needs none of the checks below
            arguments[name] = value
            continue
        if value is None and name in contract.undo.optional_arguments:
            continue
        if value is None:
            return Unresolved(f"{name} = {text} finds nothing in the recorded data{_where_it_ends(text, root)}")
        if contains_not_kept(value) and not (
            isinstance(value, SecretDigest) and name in encrypted_parameters(contract)
        ):
            kinds = (_type_name(leaf) for leaf in leaves(value) if contains_not_kept(leaf))
            return _not_kept(name, text, next(kinds))
        if (id_class := id_class_in(value)) is not None:
            value = decoded_form(value)
            id_classes = (*id_classes, (name, id_class))
        arguments[name] = value
    data = encode_payload(arguments)
    if holds_lost_value(data):  # encoding can itself drop a part, such as one that is nested too deeply
        for name, value in decode_payload(data).items():
            if lost := opaque_in(value):
                return _not_kept(name, contract.undo.arguments[name], _type_name(lost[0]))
    if len(data) > ARGUMENTS_BYTES_MAX:
        recorded = {**root, "input": decoded_form(input), "output": None if output is MISSING else decoded_form(output)}
        data = _with_references(contract.undo.arguments, arguments, recorded)
    if len(data) > ARGUMENTS_BYTES_MAX:
        largest = max(arguments, key=lambda name: len(encode_payload(arguments[name])))
        return Unresolved(
            f"{largest} = {contract.undo.arguments[largest]} is too large to copy, and is not in the recorded data: "
            "pass and return plain data"
        )
    return Resolved(arguments, data, id_classes)


def _not_kept(name: str, text: str, kind: str) -> Unresolved:
    return Unresolved(f"{name} = {text} finds a value that was not kept in the ledger: {kind}")


def read_ahead(contract: Contract, input: object) -> Any:
    """Return the input for `resolve`, having read the fields that the undo needs before the tool can change them."""
    root = {"input": searchable(input)}
    for text in () if contract.undo is None else contract.undo.arguments.values():
        search_or_none(text, root)
    return root["input"]


def _type_name(value: object) -> str:
    if isinstance(value, Opaque):
        return f"an object of type {value.type}"
    if isinstance(value, SecretDigest | Cut):
        return "a secret" if isinstance(value, SecretDigest) else "a truncated value"
    return "null" if value is None else f"of type {type(value).__name__}"


def _hidden_part(text: str, root: Mapping[str, Any], *, is_text: bool) -> str:
    """Describe a placeholder that an expression has turned into text or has read as null, or return ""."""
    for path in paths_read(text):
        found: Any = root
        for name in path:
            if not isinstance(found, dict | LiveObject):
                break
            found = found.get(name)
        parts = leaves(found) if is_text else (found,) if isinstance(found, Cut) else ()
        if (hidden := next((part for part in parts if contains_not_kept(part)), None)) is not None:
            return _type_name(hidden)
    return ""


def _where_it_ends(text: str, root: Mapping[str, Any]) -> str:
    """Name the type of the last value that an expression reaches on its first path."""
    path = min(paths_read(text), default=())
    found: Any = root
    reached = 0
    while reached < len(path) and isinstance(found, dict | LiveObject):
        if reached and found.get(path[reached]) is None:
            break
        found = found.get(path[reached])
        reached = reached + 1
    return f": {'.'.join(path[:reached])} is {_type_name(found)}{describe_fields(found)}" if reached else ""


def describe_fields(value: object) -> str:
    """Return " (its fields: a, b)", or "" if there are none. Keys that look like data, not names, are only counted."""
    keys = value.list_names() if isinstance(value, LiveObject) else list(value) if isinstance(value, dict) else []
    names = sorted(key for key in keys if isinstance(key, str) and _FIELD_NAME.fullmatch(key))[:_FIELDS_SHOWN_MAX]
    more = f" and {len(keys) - len(names)} more" if len(keys) > len(names) else ""
    return f" (its fields: {', '.join(names)}{more})" if names else ""


def _reference_to(value: object) -> Reference:
    return Reference(len(encode_payload(value)), sha256(canonical(value, exact_text=True)).hexdigest())


def _with_references(texts: Mapping[str, str], arguments: Mapping[str, Any], root: Mapping[str, Any]) -> bytes:
    """Encode the arguments, replacing the largest ones that the step's events hold with references until they fit.

    The result comes last, because only it can turn out to be too large for the ledger.
    """
    kept = dict(arguments)
    references = {name: _reference_to(value) for name, value in arguments.items() if not contains_not_kept(value)}
    for name in sorted(references, key=lambda name: (needs_outcome_for(texts[name]), -references[name].payload_bytes)):
        found = _reference_to(search_or_none(texts[name], root))
        if found == references[name] and found.payload_bytes > _REFERENCE_BYTES:
            kept[name] = ResultReference(found.payload_bytes, found.digest) if needs_outcome_for(texts[name]) else found
            if len(encode_payload(kept)) <= ARGUMENTS_BYTES_MAX:
                break
    return encode_payload(kept)


def follow_references(contract: Contract | None, arguments: Mapping[str, Any], step: Step) -> dict[str, Any]:
    """Return an undo's decoded arguments with each `Reference` replaced by the value from the recorded step.

    Raises:
        ValueError: The step does not hold the value that was referred to.
    """
    texts = {} if contract is None or contract.undo is None else contract.undo.arguments
    root = {name: getattr(step, name) for name in ROOTS}
    whole = dict(arguments)
    for name, value in arguments.items():
        if isinstance(value, Reference):
            whole[name] = search_or_none(texts[name], root) if name in texts else None
            if _reference_to(whole[name]).digest != value.digest:
                raise ValueError(f"the recorded step does not hold the undo's argument {name!r}")
    return whole


def written_by_call(
    contract: Contract, *, input: object, captured: object, output: object | Missing = MISSING
) -> object | Missing:
    """Return the decoded after-image that the contract's `writes` expression predicts.

    Returns MISSING if the contract has no such expression or the recorded data does not determine its value.
    """
    if not contract.writes or (output is MISSING and needs_outcome_for(contract.writes)):
        return MISSING
    root = {
        "input": decoded_form(input),
        "output": None if output is MISSING else decoded_form(output),
        "captured": decoded_form(captured),
    }
    try:
        value = compile_expression(contract.writes).search(root)
    except SEARCH_ERRORS:
        return MISSING
    # A null from the data may be a path that matches nothing, or an optional argument that the call did not send.
    is_ambiguous = value is None and paths_read(contract.writes)
    return MISSING if is_ambiguous or contains_not_kept(value) else value


def is_accepted(contract: Contract, input: object, output: object) -> bool:
    """Return whether `output` matches `accepted_when`, meaning that the service will process the request later.

    If `accepted_when` cannot be evaluated, the request counts as accepted, because its completion is unknown.

    Return plain data: an object that amends cannot read, such as a `Response`, always counts as accepted for later. If
    only a status code or header shows that the request is pending, declare `done_within` and call
    `current_step().accepted("202")` in the tool.

    amends polls the probe, regardless of its `attempts`, until `done_within` expires (one hour by default), and then
    continues reconciliation. If the service stores requests and results separately, check the request first, and return
    `Unknown` until the result is visible. A lost response counts as accepted, unless the service takes a key, in which
    case the request is re-sent at once.
    """
    if not contract.accepted_when:
        return False
    root = {"input": decoded_form(input), "output": decoded_form(output)}
    return evaluate_condition(contract.accepted_when, root) is not False


def evaluate_condition(text: str, root: Mapping[str, Any]) -> bool | None:
    """Return whether a condition holds, or None if it fails on this data or reads a value that was not recorded."""
    try:
        matched = compile_expression(text).search(root)
    except SEARCH_ERRORS:
        return None
    return None if any(_is_hidden(root, path) for path in paths_read(text)) else is_true(matched)


def is_true(found: object) -> bool:
    """Return whether a value is true in JMESPath, where 0 is true."""
    return found is not None and found is not False and found not in ("", [], {})


def _is_hidden(found: object, path: tuple[str, ...]) -> bool:
    """Return whether a path leads into an unrecorded value, such as a client's own object. JMESPath sees null there."""
    for name in path:
        if isinstance(found, dict):
            found = found.get(name)
    return contains_not_kept(found)
