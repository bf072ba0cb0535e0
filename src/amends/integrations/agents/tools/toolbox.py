"""The tools of one protected agent: how each is recorded, and what the options say about it.

A tool is described by its decorator, by a contract that names it, or by the MCP proxy. `protect` logs a warning that
names each tool without a contract. With `unclassified="block"`, such a tool does not run, and the model is told so.

A tool that only calls declared tools, protected agents or intercepted services has no effect of its own. Say so with
`contract("check_out", effect="none")`, or `effect: none` in a file. The calls that it makes are recorded either way.
Without that contract it is unclassified, because it may do more than make those calls.
"""

from __future__ import annotations

import functools
import inspect
import logging
import sys
from collections.abc import Callable, Collection, Iterator, Mapping, Sequence
from dataclasses import dataclass
from enum import Enum, auto
from typing import TYPE_CHECKING, Any
from uuid import uuid4

from amends.common.annotations import read_signature
from amends.integrations import _interception
from amends.integrations._unclassified import Unclassified
from amends.integrations.agents.base.adapter import ToolCall
from amends.integrations.agents.base.ending import INSTEAD
from amends.integrations.agents.base.options import Convert, Settings
from amends.integrations.agents.tools.delegation import find_delegates, is_from_framework
from amends.integrations.agents.tools.framework_tools import AgentTools, delegating_tool, is_stand_in
from amends.schemas.attributes.calls import LABEL
from amends.schemas.attributes.contracts import CALLED_AS, DECLARED
from amends.schemas.contract import ALLOW, Contract, Effect
from amends.tools.calling.copies import copy_arguments
from amends.tools.contracts.catalog import Catalog, ToolEntry
from amends.tools.contracts.foreign_tool import ForeignTool
from amends.tools.definition.agent_rules import AgentRules
from amends.tools.definition.tool import Tool

if TYPE_CHECKING:
    from amends.integrations.gate import Gate

logger = logging.getLogger(__name__)

_REQUESTS_HINT = (
    " Contracts for requests, such as the ready-made ones, apply to these tools only if you also call `intercept`"
    ' with them, and pass unclassified="allow" to `protect`.'
)
_PROXY_HINT = " A tool behind `amends mcp-proxy` needs neither, because it gets its contract from the proxy."
_CONSEQUENCES = {
    "record": "Their calls are recorded, but a rollback leaves them to an operator",
    "block": "Their calls are blocked",
    "allow": "Their calls are neither recorded nor undone, except for what `intercept` records",
}


class Route(Enum):
    """How a tool's calls reach the ledger."""

    DECORATED = auto()  # The tool records itself.
    DELEGATING = auto()  # It only calls tools that record themselves, or a protected agent.
    WRAPPING = auto()  # It calls those, and the core records it as unclassified because it may do more.
    BY_NAME = auto()  # The core records it.
    UNRECORDED = auto()
    BLOCKED = auto()


UNCLASSIFIED_ROUTES = {
    Unclassified.RECORD: Route.BY_NAME,
    Unclassified.BLOCK: Route.BLOCKED,
    Unclassified.ALLOW: Route.UNRECORDED,
}


@dataclass(frozen=True)
class KnownTool:
    """A framework's tool. `tools` holds the declarations under which its calls are recorded."""

    entry: ToolEntry
    route: Route
    function: Callable[..., Any] | None
    tools: tuple[Tool, ...]
    is_required: bool
    is_blocked: bool  # in the mode `enforce`
    is_stand_in: bool

    def may_have_effects(self) -> bool:
        """Return whether a call may change something, which it may unless the tool is declared to have no effect."""
        return self.entry.effect is not Effect.NONE or self.route is Route.DELEGATING

    @functools.cached_property
    def repeats_by_arguments(self) -> bool:
        """Whether an equal call under another id is a repeat."""
        return all(tool.contract.duplicates != ALLOW and not tool.contract.repeatable for tool in self.tools)


class Toolbox:
    """Resolves the tools that are known at the start at once, and others at their first call."""

    def __init__(
        self,
        catalog: Catalog,
        settings: Settings,
        functions: Mapping[str, Callable[..., Any] | None],
        schemas: Mapping[str, Any],
        gated: Collection[str],
        agent_type: type,
        inner: Sequence[AgentTools] = (),
    ) -> None:
        self._catalog = catalog
        self._settings = settings
        self._schemas = dict(schemas)
        self._gated = set(gated)
        self._agent_type = agent_type
        self._rules: dict[object, AgentRules] = {}  # by a decorated tool's function
        self._tools = {name: self._resolve(name, function) for name, function in functions.items()}
        self._namesakes: dict[tuple[str, object], KnownTool] = {}
        self.listed = [(name, schemas.get(name), function) for name, function in functions.items()]
        self.stopped_callers: list[str] = []  # the tools whose inner agent a run would stop
        for agent in inner:
            self._add_inner(agent)
        self._warn_of_unclassified(self._all())
        named = {name for each in self._tools for name in self._ledger_names(each)}
        unknown = sorted(settings.tool_names() - named) if self._tools else []
        if unknown:
            logger.warning("the options of protect() name tools that the agent does not have: %s", ", ".join(unknown))
        self.build_gate()  # reports invalid checks now

    def _add_inner(self, agent: AgentTools) -> None:
        caller = self._tools.get(agent.caller or "")
        if caller and declares_effects(caller.entry.contract):  # its own undo must cover the inner agent
            if agent.needs_child and agent.functions:
                self.stopped_callers.append(caller.entry.name)
            return
        self.add_gated(agent.gated)
        for name, function in agent.functions.items():
            known = self._tools.get(name)
            key = _key_of(name, function)
            schema = agent.schemas.get(name)
            if known is None:
                self._schemas[name] = schema
                self._tools[name] = self._resolve(name, function)
            elif key != _key_of(name, known.function) and key not in self._namesakes:
                self._namesakes[key] = self._resolve(name, function, schema)
            else:
                continue
            self.listed.append((name, schema, function))

    def add_gated(self, names: Collection[str]) -> None:
        """Note tools that need the framework's approval, so that amends never calls them as alternatives."""
        self._gated.update(names)

    def _all(self) -> list[KnownTool]:
        return [*self._tools.values(), *list(self._namesakes.values())]

    def build_gate(self) -> Gate | None:
        """Return the gate for a run, over the tools that are known so far, or None if the options ask for none."""
        gate = self._settings.gate
        return gate and gate._with_tools(tool for each in self._all() for tool in each.tools)

    def find(self, call: ToolCall) -> KnownTool:
        """Return the tool of a call. Raises `ContractError` if its contract does not fit it."""
        known = self._tools.get(call.name)
        if known is not None:
            # A stand-in is no default, because a user's tool can have the name of a framework's own.
            takes_default = call.function is None and not known.is_stand_in
            if takes_default or call.function is known.function:
                return known
        # Two agents of one run may have different tools of one name, and some frameworks rebuild tools for each call.
        key = _key_of(call.name, call.function)
        if (found := self._namesakes.get(key)) is None:
            found = self._namesakes[key] = self._resolve(call.name, call.function)
            if known is None or known.is_stand_in:
                self._warn_of_unclassified([found])
            if known is None or known.function is None:
                self._tools = {**self._tools, call.name: found}  # a copy, because another thread may be iterating
        return found

    def peek(self, name: str) -> KnownTool:
        """Return the tool of this name, without adding an unknown one to the agent's tools."""
        return self._tools.get(name) or self._resolve(name, None)

    def list_parameters(self, recorded_name: str, recorded: Collection[str]) -> list[str]:
        """Return those of a call's recorded arguments that a model has given."""
        for name, known in self._tools.items():
            if known.entry.tool.name == recorded_name:
                shape = known.entry.tool.shape
                schema = self._schemas.get(name)
                # A tool without a function runs elsewhere, as behind the gateway, so nothing here adds arguments.
                taken = recorded if known.function is None else shape.recorded
                given = schema.get("properties", ()) if isinstance(schema, Mapping) else taken
                hidden = {*shape.supplied, *shape.may_be_context}
                return [each for each in recorded if each in given and each not in hidden]
        return []

    def name_for_model(self, recorded_name: str) -> str:
        """Return the name by which the model calls a tool, given its name in the ledger."""
        return next((name for name, it in self._tools.items() if it.entry.tool.name == recorded_name), recorded_name)

    def has(self, name: str) -> bool:
        """Return whether the model has a tool of this name."""
        return name in self._tools

    def list_labels(self) -> dict[str, str]:
        """Return the tools' labels, by their names for the model and in the ledger."""
        contracts = {name: known.entry.contract for name, known in self._tools.items()}
        contracts |= {tool.name: tool.contract for known in self._all() for tool in known.tools}
        return {name: each.attributes[LABEL] for name, each in contracts.items() if LABEL in each.attributes}

    def rules_of(self, tool: Tool) -> AgentRules:
        """Return how to read a tool's text results and interrupts. A contract file may override a decorator."""
        if isinstance(tool, ForeignTool) or tool.wrapper is None:
            return tool.rules
        if (rules := self._rules.get(tool.wrapper)) is None:
            is_named = tool.name in self._catalog.locations
            rules = self._catalog.resolve(tool.name, None, tool.wrapper).tool.rules if is_named else tool.rules
        return rules

    def _resolve_stand_in(self, name: str, schema: Any) -> ToolEntry:
        """Return the entry of a framework's own tool, which has no effect unless a contract has its exact name."""
        if name in self._catalog.locations:
            entry = self._catalog.resolve(name, schema)
            if entry.has_contract:
                return entry
        return _catalog_without_effects().resolve(name)

    def _resolve(self, name: str, function: Callable[..., Any] | None, schema: Any = None) -> KnownTool:
        schema = schema or self._schemas.get(name)
        if is_stand_in(function):
            entry = self._resolve_stand_in(name, schema)
        else:
            entry = self._catalog.resolve(name, schema, function)
        tools: tuple[Tool, ...] = (entry.tool,)
        is_open = not entry.decorated and (not entry.has_contract or entry.effect is Effect.NONE)
        delegates = find_delegates(function, self._agent_type) if is_open else []
        if delegates:
            tools = tuple(each for each in delegates if isinstance(each, Tool))
        if entry.decorated:
            route = Route.DECORATED
            self._rules[entry.tool.wrapper] = entry.tool.rules
        elif function is delegating_tool and entry.effect is Effect.NONE:
            route = Route.DELEGATING
        elif entry.has_contract and not delegates:
            route = Route.UNRECORDED if entry.effect is Effect.NONE else Route.BY_NAME
        elif delegates:
            is_trusted = entry.has_contract or self._settings.unclassified is Unclassified.ALLOW
            route = Route.DELEGATING if is_trusted or is_from_framework(function) else Route.WRAPPING
        else:
            route = UNCLASSIFIED_ROUTES[self._settings.unclassified]
        is_required = not {name, entry.tool.name}.isdisjoint(self._settings.requires)
        is_blocked = self._settings.unclassified is Unclassified.BLOCK and route in (Route.BLOCKED, Route.WRAPPING)
        return KnownTool(entry, route, function, tools, is_required, is_blocked, is_stand_in(function))

    def _warn_of_unclassified(self, tools: list[KnownTool]) -> None:
        if wrappers := [each.entry.name for each in tools if each.route is Route.WRAPPING]:
            logger.warning(
                "these tools call declared tools or protected agents, but have no contract of their own: %s. %s. "
                'If they have no effects of their own, declare them with `contract(name, effect="none")`.',
                ", ".join(wrappers),
                _CONSEQUENCES[self._settings.unclassified],
            )
        delegating = (Route.DELEGATING, Route.WRAPPING)
        names = [each.entry.name for each in tools if not each.entry.has_contract and each.route not in delegating]
        is_allowed = self._settings.unclassified is Unclassified.ALLOW
        if names and not (is_allowed and _interception.is_on):
            may_be_proxied = "mcp" in sys.modules and self._settings.unclassified is Unclassified.RECORD
            has_requests = self._catalog.routes or any(name.startswith("aws.") for name in self._catalog.locations)
            logger.warning(
                "these tools have no contract: %s. %s. Declare them with a decorator or in `contracts=`.%s",
                ", ".join(dict.fromkeys(names)),
                _CONSEQUENCES[self._settings.unclassified],
                (_REQUESTS_HINT if has_requests and not is_allowed else "") + (_PROXY_HINT if may_be_proxied else ""),
            )

    # --- the end-of-run rule, by the names in the ledger ------------------------------------------------------------

    def _ledger_names(self, *names: str) -> set[str]:
        known = (self._tools[name] for name in names if name in self._tools)
        return {*names, *(tool.name for each in known for tool in each.tools)}

    def optional(self) -> set[str]:
        """Return the tools whose failure does not fail a run."""
        declared = (name for name, each in self._tools.items() if each.entry.optional)
        inner = {tool.name for each in self._tools.values() for tool in each.tools if tool.optional}
        return inner | self._ledger_names(*self._settings.optional, *declared)

    def is_missing(self, name: str) -> bool:
        """Return whether the agent has no tool of this name, and does not list it as optional either."""
        return name not in self._tools and name not in self.optional()

    def is_essential(self, name: str) -> bool:
        """Return whether a tool has declared side effects and is not optional."""
        known = self._tools.get(name)
        optional = self.optional()
        return known is not None and any(
            declares_effects(tool.contract) and tool.name not in optional for tool in known.tools
        )

    def alternatives(self) -> dict[str, set[str]]:
        """Return, for each tool, the tools whose success recovers its failure."""
        found: dict[str, set[str]] = {}
        for name in (*self._tools, *self._settings.alternatives):
            for own in self._ledger_names(name):
                found.setdefault(own, set()).update(self._ledger_names(*self._declared_alternatives(name)))
        return found

    def is_alternative(self, tool: KnownTool) -> bool:
        """Return whether a tool's success can recover the failure of another."""
        return any(tool.entry.tool.name in others for others in self.alternatives().values())

    def required(self) -> dict[str, set[str]]:
        """Return, for each required name, the tools whose success satisfies it."""
        others = self.alternatives()
        return {name: self._ledger_names(name) | others.get(name, set()) for name in self._settings.requires}

    # --- recovery ---------------------------------------------------------------------------------------------------

    def retries(self, name: str) -> int:
        """Return how often a failed call of a tool may be retried."""
        retries = self._settings.retries
        return retries if isinstance(retries, int) else max(retries.get(each, 0) for each in self._ledger_names(name))

    def alternative_calls(self, call: ToolCall, *, can_await: bool) -> Iterator[ToolCall]:
        """Yield the calls that amends can make in place of a failed one."""
        if not self._settings.try_alternatives:
            return
        for wanted, convert in self._declared_alternatives(call.name).items():
            name = wanted
            if wanted not in self._tools:  # it may be the name that a tool has in the ledger
                name = next((each for each in self._tools if wanted in self._ledger_names(each)), "")
            other = self._tools.get(name)
            if other is None or other.function is None:
                continue
            if other.is_blocked or name in self._gated:  # a direct call would bypass that check
                continue
            if other.is_stand_in:
                continue
            try:
                arguments = dict(convert(copy_arguments(call.arguments)))
            except Exception as error:  # the model's arguments may be anything; its message may quote a secret
                logger.warning("cannot convert the arguments of %s for %s: %s", call.name, name, type(error).__name__)
                continue
            is_callable_here = can_await or not inspect.iscoroutinefunction(other.function)
            if is_callable_here and _fits(other, arguments):
                yield ToolCall(name, arguments, f"{call.id or uuid4().hex}{INSTEAD}{name}", other.function)

    def _declared_alternatives(self, name: str) -> dict[str, Convert]:
        known = self._tools.get(name)
        declared = () if known is None else (known.entry.alternatives, *(tool.alternatives for tool in known.tools))
        found: dict[str, Convert] = {other: dict for names in declared for other in names}
        for own in sorted(self._ledger_names(name)):
            found.update(self._settings.alternatives.get(own, {}))
        return found


def declared_effect(contract: Contract) -> Effect:
    """Return the effect class that a tool declares, even if it counts as unclassified for lack of an undo."""
    return Effect(contract.attributes[DECLARED]) if DECLARED in contract.attributes else contract.effect


def called_as(contract: Contract) -> str:
    """Return a tool's name in the run's call records."""
    return contract.attributes.get(CALLED_AS, contract.tool_name)


def declares_effects(contract: Contract) -> bool:
    """Return whether a contract says that its tool has side effects."""
    return declared_effect(contract) not in (Effect.NONE, Effect.UNCLASSIFIED)


def _key_of(name: str, function: object) -> tuple[str, object]:
    """Return what tells a tool from others of its name, and stays the same if a framework builds it again."""
    own = getattr(function, "tool", None)
    return name, own if isinstance(own, Tool) else getattr(function, "__code__", type(function))


@functools.cache
def _catalog_without_effects() -> Catalog:
    return Catalog({"tools": {"*": {"effect": "none"}}})


def _fits(tool: KnownTool, arguments: Mapping[str, Any]) -> bool:
    assert tool.function is not None
    key = {} if tool.entry.key_argument is None or tool.entry.decorated else {tool.entry.key_argument: ""}
    try:
        read_signature(tool.function).bind(**{**arguments, **key})
    except (TypeError, ValueError):
        return False
    return True
