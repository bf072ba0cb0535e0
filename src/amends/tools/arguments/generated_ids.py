"""Find the ids in an undo's target that the service generated, as opposed to those that the caller named.

Two calls that return the same generated id made one thing, which must be undone once. Two calls that name the same
account made two changes to it, which must both be undone. So a value counts only if it comes from the output and
appears nowhere in the input. It must also be the undo's only argument, look like an id, or have the name of one.
"""

from __future__ import annotations

import re
from collections.abc import Mapping
from functools import lru_cache
from typing import Any

from amends.schemas.attributes.contracts import WHOLE_STEP
from amends.schemas.contract import COMPARE, Contract, Idempotency
from amends.schemas.payload.codec import leaves
from amends.schemas.rules.data_flow import id_digest, is_id, is_id_name
from amends.tools.arguments.expressions import needs_outcome, needs_outcome_for

_AMOUNT_NAME = re.compile(r"(?i)(?:^|_)(?:amount|cents|count|price|qty|quantity|total)$")


def find_generated_id(
    contract: Contract, arguments: Mapping[str, Any], input: object, output: object, ids: Mapping[str, str] | None
) -> str:
    """Return a digest of the generated ids that a call's undo acts on, or "" if it has none.

    Args:
        arguments: The undo's resolved arguments.
        input: The call's arguments, in decoded form.
        ids: The call's external resource ids.
    """
    undo = contract.undo
    if undo is None or contract.restores == COMPARE:
        return ""
    if undo.idempotency is Idempotency.NATURAL and WHOLE_STEP in contract.attributes:
        return ""  # the step may say whose id it is, as a URL or a tenant's header does, and two undos do no harm
    try:
        if undo.arguments:
            found = _ids_among(arguments, undo.arguments)
        elif contract.captures or not needs_outcome(contract):
            return ""
        else:  # the undo takes the whole step, so its target can only be presumed
            own = output.get("id") if isinstance(output, dict) else output if _is_bare_id(output) else None
            found = [str(value) for value in (own, *(ids or {}).values()) if type(value) in (str, int)]
        unnamed = set(map(str.casefold, found))
        _discard_named(unnamed, input)
    except ValueError:  # `str` refuses an integer of thousands of digits, which is no id
        return ""
    generated = [value for value in found if value.casefold() in unnamed]
    return id_digest("\n".join(generated)) if generated else ""


def _is_bare_id(output: object) -> bool:
    """Whether a result is itself an id, and not a constant such as "ok", "seat_reserved" or 200."""
    return type(output) in (str, int) and is_id(str(output)) and any(map(str.isdecimal, str(output)))


def _discard_named(ids: set[str], value: Any) -> None:
    """Discard the ids that are keys or leaves of an input. Amounts and counts can equal a small id by chance."""
    if not isinstance(value, (list, tuple)):
        fields, value = value, []
        for name, item in fields.items():
            if type(item) is not int or not _is_amount_name(str(name)):
                value += (name, item)
    for item in value:
        if type(item) is str:
            ids.discard(item.casefold())
        elif not isinstance(item, (dict, list, tuple)):
            ids.discard(str(item).casefold())
        elif ids:
            _discard_named(ids, item)


@lru_cache(maxsize=1_024)
def _is_amount_name(name: str) -> bool:
    return _AMOUNT_NAME.search(name) is not None


def _ids_among(arguments: Mapping[str, Any], expressions: Mapping[str, str]) -> list[str]:
    found: list[str] = []
    for name, value in arguments.items():
        text = expressions[name]
        if not needs_outcome_for(text):
            continue
        is_named = len(arguments) == 1 or is_id_name(name) or is_id_name(text) or "external_resource_ids" in text
        for leaf in value if type(value) is list else leaves(list(value.values())) if type(value) is dict else (value,):
            if (is_named and leaf is not None and type(leaf) is not bool) or (isinstance(leaf, str) and is_id(leaf)):
                found.append(str(leaf))
    return found
