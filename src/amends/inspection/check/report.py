"""Decide what `amends check` says about each tool.

The check cannot see a tool's SQL. It lists a tool with `effect="none"` as `intercepted` if it has a label or a guard,
and otherwise as `none`.
"""

from __future__ import annotations

from collections.abc import Iterable, Iterator, Sequence
from dataclasses import replace

from amends.inspection.check.protected_agents import (
    CheckedAgent,
    find_protected_agents,
    inspect_protection,
    is_own_tool,
)
from amends.integrations import _interception
from amends.integrations.agents import Protection
from amends.integrations.agents.tools.toolbox import Route
from amends.schemas._record import Record
from amends.schemas.contract import COMPARE, Effect
from amends.tools.contracts.catalog import Catalog, ToolEntry
from amends.tools.contracts.patterns import is_pattern
from amends.tools.contracts.ready_made import ready_made_among
from amends.tools.definition.tool import Tool
from amends.tools.lanes import find_needed_lane

INTERCEPTED = "intercepted"


class ToolReport(Record):
    """One row of the report. Its fields are the keys of the JSON output."""

    name: str
    effect: str
    undo: bool = False
    probe: bool = False
    verify: bool = False  # also true if the undo compares before it restores
    lane: str | None = None
    declared_at: str | None = None
    needs_operator: tuple[str, ...] = ()
    tested_against: str | None = None  # for a ready-made contract: an emulator's name, or "mock" for one of our own
    docs: str | None = None  # for a ready-made contract: the vendor's page
    needs_intercept: bool = False  # it declares no effect, but its label or guard shows that it writes


class Stopped(Record):
    """A tool or an agent that `protect` would not let run. Its fields are keys of the JSON output."""

    name: str
    reason: str


def report_on_agent(agent: CheckedAgent, seen: set[Protection]) -> Iterator[ToolReport | Stopped]:
    """Yield the findings for an agent, and for its sub-agents that are not in `seen`. Raises ContractError."""
    seen.add(agent.protection)
    sub_agents = list(agent.protection.sub_agents)
    for tool in agent.tools:
        known = agent.resolve(tool)
        if known.is_blocked and not tool.is_opaque:
            yield Stopped(tool.name, 'it has no contract, and unclassified="block"')
        if known.route in (Route.DELEGATING, Route.WRAPPING):
            sub_agents += find_protected_agents(tool)
            called = [each for each in known.tools if each is not known.entry.tool]
            yield from (_row(agent.catalog.resolve(each.name, None, each.wrapper)) for each in called)
        if tool.is_opaque and known.entry.effect is not Effect.NONE:
            why = (
                f"{tool.name} runs at the provider or lists its tools only at run time, so it cannot be checked: if it "
                "changes nothing, declare it read_only"
            )
            yield ToolReport(tool.name, Effect.UNCLASSIFIED.value, needs_operator=(why,))
        elif (
            is_own_tool(known) and not known.entry.has_contract and known.route in (Route.UNRECORDED, Route.DELEGATING)
        ):
            why = f"{tool.name} has no contract: only what `intercept` or a declared tool records is undone"
            effect = INTERCEPTED if _interception.is_on else Effect.UNCLASSIFIED.value
            yield ToolReport(tool.name, effect, needs_operator=(why,))
        elif is_own_tool(known):
            yield _row(known.entry)
    for name in agent.list_refused_callers():
        yield Stopped(name, 'it calls an unprotected agent. Protect that agent, or declare the tool with effect="none"')
    for protection in sub_agents:
        if protection not in seen:
            yield from report_on_agent(inspect_protection(protection), seen)


def report_on_declarations(catalog: Catalog, decorated: Sequence[Tool]) -> list[ToolReport]:
    """Return a row for each decorated tool, and for each other name and pattern. Raises ContractError."""
    rows = [
        _row(catalog.resolve(tool.qualname.rpartition(".")[2], None, tool.wrapper), tool.name) for tool in decorated
    ]
    names = [*catalog.unused(), *catalog.requests, *filter(is_pattern, catalog.locations)]
    return [*rows, *_rows_by_name(catalog, names)]


def report_on_requests(catalog: Catalog) -> list[ToolReport]:
    """Return a row for each contract that describes outgoing calls, and so matches none of an agent's tools."""
    shipped = [name for each in ready_made_among(catalog.sources) for name in each.tools]
    return _rows_by_name(catalog, dict.fromkeys((*shipped, *catalog.requests)))


def _rows_by_name(catalog: Catalog, names: Iterable[str]) -> list[ToolReport]:
    shipped = {name: entry for each in ready_made_among(catalog.sources) for name, entry in each.tools.items()}
    rows = []
    for name in names:
        row = _row(catalog.resolve(name, through_proxy=True))
        entry = shipped.get(name)
        rows.append(row if entry is None else replace(row, tested_against=entry["tested_against"], docs=entry["docs"]))
    return rows


def _row(entry: ToolEntry, name: str | None = None) -> ToolReport:
    contract = entry.contract
    compares = entry.contract.restores == COMPARE
    if not entry.has_contract:
        why = f"{entry.name} has no contract: an operator must decide if its workflow is rolled back"
        return ToolReport(entry.name, Effect.UNCLASSIFIED.value, needs_operator=(why,))
    return ToolReport(
        name=name or entry.name,
        effect=contract.effect.value,
        undo=contract.undo is not None,
        probe=contract.probe is not None,
        verify=contract.verify is not None or compares,
        lane=find_needed_lane(contract),
        declared_at=entry.tool.location,
        needs_operator=tuple(entry.tool.problems()),
        needs_intercept=contract.effect is Effect.NONE and entry.tool._describes_transactions,
    )
