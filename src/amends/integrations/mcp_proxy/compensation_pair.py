"""Turn the `x-compensation-pair` key of the react-agent-compensation package into a contract. No I/O.

`x-compensation-pair`, from the react-agent-compensation package, names only the undoing tool. That tool gets its
required arguments, and those that it shares with the call, by name: from the result, or else from the call. A single
argument such as `item_id` also takes the result's `id`. If a value is missing, an operator decides. A tool that is
paired with itself is unclassified. If the model may call the undoing tool itself, set the undo's `agent_tool` in a
file, so that the rollback does not repeat it.

A pair becomes an ordinary `_meta` contract, and is held to the same limits.
"""

from __future__ import annotations

import json
import re
from collections.abc import Collection, Mapping
from typing import Any

from amends.integrations.mcp_proxy.messages import as_object
from amends.tools.errors import ContractError

KEY = "x-compensation-pair"

_ID = re.compile(r".+(_id|Id|ID)")


def paired_contract(
    listed: Mapping[str, Any], tools: Mapping[str, Mapping[str, Any]], passed: Collection[str]
) -> dict[str, Any] | None:
    """Return the contract, as data, of a call with the arguments `passed`, or None if the tool names no pair.

    Raises:
        ContractError: The pair cannot be used as an undo.
    """
    sources = (as_object(listed.get("inputSchema")), listed, as_object(listed.get("annotations")))
    pair = next((source[KEY] for source in sources if KEY in source), None)
    if pair is None:
        return None
    if not isinstance(pair, str) or pair not in tools:
        raise ContractError(f"{KEY} names {pair!r}, which the server does not list.")
    if pair == listed["name"]:
        raise ContractError(f"{KEY} names the tool itself, which needs the earlier value: declare a capture.")
    schema = as_object(tools[pair].get("inputSchema"))
    known = list(as_object(schema.get("properties")))
    required = [name for name in known if isinstance(schema.get("required"), list) and name in schema["required"]]
    needed = required or (known if len(known) == 1 else [])
    arguments = {
        name: "{" + _source(name, is_passed=name in passed, is_alone=needed == [name]) + "}"
        for name in known
        if name in needed or name in passed
    }
    if not arguments:
        raise ContractError(f"nothing tells {pair}, which {KEY} names, which call to undo.")
    return {"effect": "compensable", "undo": {"mcp": {"tool": pair, "arguments": arguments}}}


def _source(name: str, *, is_passed: bool, is_alone: bool) -> str:
    field = name if name.isascii() and name.isidentifier() else json.dumps(name)
    sources = [f"output.{field}", f"output.result.{field}"]  # Python servers wrap some results
    if is_passed:
        sources.append(f"input.{field}")
    elif is_alone and _ID.fullmatch(name):
        sources += ["output.id", "output.result.id"]
    return " || ".join(sources)
