"""Separate a call's injected arguments from those that are recorded.

The parts of an injected argument that the declaration reads, such as `input.ctx.deps.tenant`, are recorded, because a
compensator has only the ledger.
"""

from __future__ import annotations

import functools
from collections.abc import Mapping
from contextlib import suppress
from dataclasses import replace
from typing import Any

from jmespath.exceptions import JMESPathError

from amends.schemas.attributes.contracts import NO_RESEND
from amends.schemas.contract import COMPARE, Contract
from amends.schemas.serialization.codec import decode_as, encode
from amends.tools.arguments.amounts import amount_expressions
from amends.tools.arguments.expressions import paths_read
from amends.tools.arguments.injected import Injection, Path, find_own_paths, is_context, parts_at
from amends.tools.arguments.secrets import secret_strings
from amends.tools.definition.handlers import Handler
from amends.tools.definition.signature import Shape

NOT_ALL_RECORDED = "an injected argument is not recorded"  # a value of `NO_RESEND`
_CREDENTIAL_LENGTHS = range(8, 4_096)

Reads = Mapping[str, list[Path]]
"""For each parameter, the paths into its value that the declaration reads."""


def find_reads(shape: Shape, contract: Contract, capture: Handler | None) -> Reads:
    """Return what the contract's expressions, and a capture that runs again in a compensator, read from the input."""
    undo = () if contract.undo is None else contract.undo.arguments.values()
    reads: dict[str, list[Path]] = {}
    amounts = amount_expressions(contract).values()
    conditions = (contract.accepted_when, contract.existed_when, contract.destroys_data)
    for text in filter(None, (*undo, *amounts, *contract.resources, *conditions, contract.writes)):
        with suppress(JMESPathError):  # a stored contract may have an invalid resource expression
            for path in paths_read(text):
                if len(path) > 1 and path[0] == "input":
                    reads.setdefault(path[1], []).append(tuple(path[2:]))
    if capture is not None and contract.restores == COMPARE:
        reads.update({name: [()] for name in capture.shape.recorded if shape.injected.get(name) is Injection.MARKED})
    return reads


def has_injected(shape: Shape, given: Mapping[str, Any]) -> bool:
    """Return whether `split_injected` may find anything."""
    if shape.injected:
        return True
    for name in shape.may_be_context:  # noqa: SIM110 - runs on every call, and a generator is slower
        if name in shape.variable or is_context(given.get(name)):
            return True
    return False


def split_injected(shape: Shape, given: Mapping[str, Any], reads: Reads) -> tuple[dict[str, Any], dict[str, Any]]:
    """Return the arguments to record, and the injected ones that are not recorded whole."""
    kept = dict(given)
    injected = dict[str, Any]()
    for name, value in given.items():
        if name in shape.injected or (name in shape.may_be_context and is_context(value)):
            if () not in reads.get(name, ()):
                injected[name] = kept.pop(name)
                if name in reads:
                    kept[name] = parts_at(value, reads[name])
        elif name in shape.variable and name in shape.may_be_context:
            items = value if isinstance(value, dict) else {f"{name}[{at}]": each for at, each in enumerate(value)}
            injected.update({key: each for key, each in items.items() if is_context(each)})
            others = {key: each for key, each in items.items() if not is_context(each)}
            kept[name] = others if isinstance(value, dict) else tuple(others.values())
    return kept, injected


def select_recorded(shape: Shape, values: Mapping[str, Any], reads: Reads) -> dict[str, Any]:
    """Return the parts of the supplied arguments among `values` that the declaration reads or marks `Recorded`."""
    parts = {}
    for name in shape.supplied.keys() & values.keys():
        paths = reads.get(name, [])
        if name not in shape.injected:
            paths = paths + find_own_paths(values[name])
        if paths and shape.injected.get(name) is not Injection.DECLARED:
            parts[name] = parts_at(values[name], paths)
    return parts


def possible_credentials(shape: Shape, injected: Mapping[str, Any]) -> set[str]:
    """Return the text of `NotRecorded` strings and dicts of strings, which an error must not bring into the ledger."""
    declared = (value for name, value in injected.items() if shape.injected.get(name) is Injection.DECLARED)
    parts = (part for value in declared for part in (value.values() if isinstance(value, dict) else (value,)))
    return set(secret_strings([part for part in parts if isinstance(part, str) and len(part) in _CREDENTIAL_LENGTHS]))


def prevents_resend(shape: Shape, injected: Mapping[str, Any]) -> bool:
    """Return whether a call differs from the one that a compensator would make with the defaults."""
    return any(
        name not in shape.recorded or value is not shape.recorded[name].default for name, value in injected.items()
    )


@functools.lru_cache(maxsize=1_000)
def without_resend(contract_bytes: bytes) -> tuple[Contract, bytes]:
    """Return the contract, and its encoding, for a call that a compensator cannot re-send."""
    contract = decode_as(Contract, contract_bytes)
    contract = replace(contract, attributes={NO_RESEND: NOT_ALL_RECORDED, **contract.attributes})
    return contract, encode(contract)
