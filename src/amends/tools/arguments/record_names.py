"""Name a call's records for `external_resource_ids`. See `amends.schemas.rules.record_names`. No I/O.

A name only repeats a value that the step's payloads hold. It leaves out credentials even if the contract reads them,
because names are indexed, and are copied to incidents.
"""

from __future__ import annotations

from collections.abc import Collection, Iterable, Iterator, Mapping
from contextlib import suppress
from functools import lru_cache
from itertools import islice
from typing import Any
from uuid import UUID

from amends.schemas.contract import Contract
from amends.schemas.facts import Resolution, StepEvent
from amends.schemas.payload.codec import decode_payload, decoded_form
from amends.schemas.rules.data_flow import id_fields, is_id, is_id_name
from amends.schemas.rules.record_names import CHARACTERS_MAX, FROM_INPUT, FROM_OUTPUT, NAMES_MAX
from amends.schemas.serialization.codec import decode_as
from amends.tools.arguments import resource_keys
from amends.tools.arguments.credentials import list_texts, mentions_credential, replace_credentials
from amends.tools.arguments.expressions import (
    MISSING,
    SEARCH_ERRORS,
    needs_outcome,
    needs_outcome_for,
    paths_read,
    search,
    select_read,
)
from amends.tools.arguments.secrets import redact_secrets

_NUMBER_END = 10**40  # `str` refuses an integer of thousands of digits


def name_records(started: StepEvent, outcome: StepEvent | Resolution | None = None) -> dict[str, str]:
    """Derive the names that a step's events lack, because an older release or another producer has written them.

    `started` is the STARTED that has the contract. What cannot be decoded gives no names.
    """
    names: dict[str, str] = {}
    with suppress(ValueError, TypeError, AttributeError, RecursionError):
        contract = decode_as(Contract, started.contract)
        input = decode_payload(started.input_payload or b"{}")
        names |= name_input(contract, input)
        if outcome is not None and outcome.undo_arguments:
            output = decode_payload(outcome.output_payload or b"{}")
            names |= name_output(contract, decode_payload(outcome.undo_arguments), output, list_texts([input, output]))
    return names


def name_input(contract: Contract, input: Mapping[str, Any], secrets: Collection[str] = ()) -> dict[str, str]:
    """Name the resources that the contract selects from a call's recorded arguments. A constant names no record."""
    root = {"input": replace_credentials(select_read(contract.resources, "input", dict(input)), lambda *_: None)}
    found: list[tuple[str, str]] = []
    for text in contract.resources:
        with suppress(*SEARCH_ERRORS):  # a stored contract may have an invalid expression
            if (name := _name_resource(text)) is not None:
                found += islice(_list_keys(name, search(text, root)), NAMES_MAX)
    return _build_names(FROM_INPUT, found, secrets)


@lru_cache(maxsize=10_000)
def _name_resource(text: str) -> str | None:
    fields = sorted(path[-1] for path in paths_read(text) if path)
    return "/".join(fields) if fields else None


def name_output(
    contract: Contract, arguments: Mapping[str, Any], output: object, secrets: Collection[str]
) -> dict[str, str]:
    """Name the ids that the undo's resolved `arguments` take from a call's output.

    Without an output there are none, because processors take evidence that has any id for more than a bare "present".
    """
    if contract.undo is None or output is None or output is MISSING:
        return {}
    texts = contract.undo.arguments
    if not texts and needs_outcome(contract):  # the undo takes the whole step
        arguments = _find_id_fields(decoded_form(output))
        texts = dict.fromkeys(arguments, "output.id")
    found = []
    for name, value in arguments.items():
        text = texts.get(name, "input")  # an operator may have added an argument
        if _reads_plain_output(name, text):
            for key, id in islice(_list_keys(name, value), NAMES_MAX):
                is_sole_argument = len(arguments) == 1 and key == name
                if is_sole_argument or is_id_name(key) or is_id_name(text) or is_id(id):
                    found.append((key.removeprefix("output."), id))  # a request's placeholder is its own name
    match output:
        case dict({"_response": {"headers": {"location": str(url)}}}) if not found and needs_outcome(contract):
            found.append(("location", url.partition("?")[0]))  # a query may hold a signature
    return _build_names(FROM_OUTPUT, found, secrets)


def _find_id_fields(output: object) -> Mapping[str, Any]:
    """Return the id fields of an output or else of the object that it wraps, as in `{"ticket": {"id": 7}}`."""
    wrapped = [each for each in output.values() if type(each) is dict] if type(output) is dict else []
    return next(filter(None, map(id_fields, [output, *wrapped])), {})


@lru_cache(maxsize=10_000)
def _reads_plain_output(parameter: str, text: str) -> bool:
    return needs_outcome_for(text) and not mentions_credential(f"{parameter} {text}")


def _list_keys(name: str, value: Any) -> Iterator[tuple[str, str]]:
    """Yield each text, integer and UUID in a decoded value, with its dotted name."""
    match value:
        case {resource_keys.RECORD_KEY: [str(resource), path, _]}:  # the request's headers name no object
            yield from _list_keys(resource, path)
        case dict():
            for field, item in value.items():
                if not mentions_credential(key := f"{name}.{field}"):
                    yield from _list_keys(key, item)
        case list():
            for item in value:
                yield from _list_keys(name, item)
        case str() | UUID():
            yield name, str(value)
        case int() if type(value) is int and abs(value) < _NUMBER_END:
            yield name, str(value)


def _build_names(prefix: str, found: Iterable[tuple[str, str]], secrets: Collection[str]) -> dict[str, str]:
    """Number the ids that share a name. An unfit id is dropped, because a repaired id would be a different id."""
    names: dict[str, str] = {}
    for name, id in islice(dict.fromkeys(found), NAMES_MAX):
        key = f"{prefix}{name}#{len(names) + 1}" if prefix + name in names else prefix + name
        is_fit = 0 < len(id) <= CHARACTERS_MAX and len(key) <= CHARACTERS_MAX and (key + id).isprintable()
        if is_fit and not (secrets and redact_secrets(secrets, id) != id):
            names[key] = id
    return names
