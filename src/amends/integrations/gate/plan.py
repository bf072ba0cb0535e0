"""What a gate knows about a workflow before its first effect: its tools, and some of its calls. No I/O.

`quota`, `limits` and `resources` count the first call and those in the gate's `plan`. If the first call matches a
planned call's arguments, it counts once. Amounts come from each tool's `amount` option. An amount that is not known
before the call, or is in a currency without a limit, fails the check.
"""

from __future__ import annotations

from collections.abc import Mapping, Sequence
from dataclasses import dataclass, field
from typing import Any

from amends.schemas._record import Record
from amends.schemas.contract import Contract
from amends.schemas.payload.codec import snapshot
from amends.schemas.rules.amounts import Money, money_of
from amends.tools.arguments.amounts import recorded_amount
from amends.tools.definition.tool import Tool
from amends.tools.overrides.checks import CheckSpec


@dataclass(frozen=True, slots=True)
class PlannedCall:
    """A call that a workflow is about to make, or has declared in its gate's `plan`.

    Attributes:
        tool: The tool's name.
        arguments: The arguments, as far as they are known. Secret ones are digests, or left out.
        amount: The `amount` in major units and its `currency`, if the contract declares one and the arguments give it.
        contract: The tool's contract.
    """

    tool: str
    arguments: Mapping[str, Any]
    amount: Money | None
    contract: Contract = field(repr=False)


@dataclass(frozen=True, slots=True)
class Plan:
    """The argument of a check function.

    Attributes:
        workflow_id: The workflow's id.
        tenant: The workflow's tenant, or "".
        tools: The names of the declared tools, and of the one that is being called.
        calls: The call that is about to be made, and then the other planned calls.
    """

    workflow_id: str
    tenant: str
    tools: tuple[str, ...]
    calls: tuple[PlannedCall, ...]


class GatedTool(Record):
    """A tool's effective contract, its checks and its known calls."""

    contract: Contract
    checks: Mapping[str, CheckSpec]
    calls: tuple[PlannedCall, ...]

    @property
    def name(self) -> str:
        return self.contract.tool_name


Intended = tuple[Tool, Mapping[str, Any]]
"""An entry of a gate's `plan`."""


def list_calls(
    first: PlannedCall | None, plan: Sequence[Intended], contracts: Mapping[str, Contract]
) -> tuple[PlannedCall, ...]:
    """Return the calls of a workflow. The first call replaces one entry of the plan whose arguments it all has."""
    calls, is_found = ([], True) if first is None else ([first], False)
    for tool, arguments in plan:
        if (
            first is not None
            and not is_found
            and tool.name == first.tool
            and _is_part(snapshot(arguments), first.arguments)
        ):
            is_found = True
            continue
        parameters = (each for each in tool.shape.recorded.values() if each.name not in tool.shape.secrets)
        defaults = {each.name: each.default for each in parameters if each.default is not each.empty}
        given = {**defaults, **arguments}
        contract = contracts[tool.name]
        calls.append(PlannedCall(tool.name, given, money_of(recorded_amount(contract, given)), contract))
    return tuple(calls)


def _is_part(part: object, whole: object) -> bool:
    if isinstance(part, Mapping) and isinstance(whole, Mapping):
        return all(name in whole and _is_part(value, whole[name]) for name, value in part.items())
    return part == whole or (isinstance(whole, str) and str(part) == whole)  # a form's values are all text
