"""The `Gate`, which collects the checks that a workflow's tools configure and runs them."""

from __future__ import annotations

import copy
import functools
import time
from collections.abc import Callable, Iterable, Iterator, Mapping, Sequence
from typing import Any, Self

from amends.common.errors import SettingsWrong
from amends.compensators.checks.rules import connection_name
from amends.integrations.gate.budget import why_over_limits
from amends.integrations.gate.declarations import load_function, load_tools, name_functions
from amends.integrations.gate.holders import keys_of_calls, keys_of_ids, why_held
from amends.integrations.gate.lanes import why_not_served
from amends.integrations.gate.parallel import Check, PassCache, run_checks
from amends.integrations.gate.plan import GatedTool, Plan, PlannedCall, list_calls
from amends.integrations.gate.services import (
    SERVICE_CHECKS,
    Connections,
    build_service_checks,
    parse_connections,
)
from amends.producers.extension import GateRequest, HostedRuntime
from amends.producers.extension.kafka import find_kafka_settings
from amends.schemas.attributes.calls import AMOUNT
from amends.schemas.contract import lane_of
from amends.schemas.rules.amounts import money_of
from amends.tools.calling.caller import current_caller
from amends.tools.definition.durations import Duration, duration_ms
from amends.tools.definition.tool import Tool
from amends.tools.errors import ContractError
from amends.tools.overrides.checks import (
    CREDENTIALS,
    LANE,
    LIMITS,
    QUOTA,
    RESOURCES,
    CheckSpec,
    parse_limits,
    parse_period,
)


class Gate:
    """Read-only checks that run in parallel before a workflow's first effect. One gate can serve many workflows.

    Pass it as `gate=` to `workflow` or `protect`. It runs the `checks` in its tools' contracts and in that of the first
    call, and checks that a compensator serves their lanes.

    Args:
        tools: The tools that the workflow may call: decorated functions, and anything that `contracts=` takes.
        checks: Functions, synchronous or `async`, that take a `Plan` or nothing and return None or a reason to reject
            the workflow. A mapping gives them other names than their own.
        plan: The calls that the workflow intends to make, as pairs of a tool, or its name, and the arguments that are
            known. Without it, only the first call's amount and resources are known.
        limits: The most that all known calls may add up to, such as `{"calls": 5, "amount": {"EUR": 500}}`.
        resources: The ids of resources that no other workflow may hold.
        recent: How long a workflow that has ended still counts as holding its resources.
        skip: The names of checks to leave out.
        connections: The URLs and the credentials of the calls, by connection name. They override the settings.
        within: The time for all checks together. A check that takes longer has failed.
        cache: How long a pass of `reachable`, `credentials`, `undo_credentials` or `lane` is reused, or 0.

    Raises:
        ContractError: A tool, a check or a limit is invalid.
    """

    def __init__(
        self,
        tools: Any = (),
        *,
        checks: Sequence[Callable[..., Any]] | Mapping[str, Callable[..., Any]] = (),
        plan: Iterable[tuple[Any, Mapping[str, Any]]] = (),
        limits: Mapping[str, Any] | None = None,
        resources: Sequence[str | int] = (),
        recent: Duration = "5m",
        skip: Sequence[str] = (),
        connections: Mapping[str, Any] | None = None,
        within: Duration = "2s",
        cache: Duration = "5s",
    ) -> None:
        for name, given in (("resources", resources), ("skip", skip)):
            if isinstance(given, str) or not all(isinstance(each, str | int) for each in given):
                raise TypeError(f"{name} must be a list of strings")
        self._within_ms = duration_ms(within)
        self._recent_ms = parse_period("recent", recent)
        self._cache = PassCache(parse_period("cache", cache))
        self._own = name_functions(checks)
        self._skip = frozenset(skip)
        self._resources = tuple(resources)
        self._limits = None if limits is None else parse_limits("limits", limits)
        self._connections = parse_connections("connections", connections or {})
        self._functions: dict[object, tuple[Callable[[Plan], object], CheckSpec]] = {}
        declared, self._planned = load_tools(tools, plan)
        self._tools: dict[str, tuple[Tool, Mapping[str, CheckSpec]]] = {}
        self._declare((*declared.values(), *(tool for tool, _ in self._planned)))

    def __deepcopy__(self, memo: object) -> Self:
        return self  # frameworks copy their configuration

    @property
    def within_ms(self) -> int:
        """The time for all checks together."""
        return self._within_ms

    def _with_tools(self, tools: Iterable[Tool]) -> Self:
        """Return a gate that also covers a protected agent's tools, and shares this one's cache."""
        gate = copy.copy(self)
        gate._tools = dict(self._tools)
        gate._declare(tools)
        return gate

    def _declare(self, tools: Iterable[Tool]) -> None:
        for tool in tools:
            _, earlier = self._tools.get(tool.name, (tool, {}))
            self._tools[tool.name] = tool, {**tool.checks, **earlier}  # the gate's own sources have the last word
            for name, spec in tool.checks.items():
                if spec.function is not None and name not in self._skip:
                    self._load(tool.name, name, spec)
                elif spec.is_on and name == RESOURCES and not tool.contract.resources:
                    raise ContractError(f"{tool.name}: checks.resources needs the tool's option `resources`.")
                elif spec.limits and spec.limits.amounts and AMOUNT not in tool.contract.attributes:
                    raise ContractError(f"{tool.name}: checks.limits.amount needs the tool's option `amount`.")

    def _load(self, tool: str, name: str, spec: CheckSpec) -> Callable[[Plan], object]:
        key = spec.function if isinstance(spec.function, str) else id(spec.function)
        if key not in self._functions:
            self._functions[key] = load_function(f"{tool}: checks.{name}", spec.function), spec  # keeps the id in use
        return self._functions[key][0]

    def evaluate(self, request: GateRequest) -> Mapping[str, str]:
        """Run the checks for one workflow, and return the reason of each failed one. `workflow` calls this."""
        started = time.monotonic()
        try:
            checks = [each for each in self._build_checks(request) if each.name not in self._skip]
        except (ContractError, SettingsWrong) as error:
            return {"gate": str(error)}
        return run_checks(checks, self._cache, started, self._within_ms)

    def _describe(self, request: GateRequest) -> tuple[list[GatedTool], Plan]:
        sources = request.runtime.sources
        call = request.call
        known = {name: (sources.of_tool(tool)[0], checks) for name, (tool, checks) in self._tools.items()}
        first = None
        if call is not None:
            name = call.contract.tool_name
            declared = known[name][1] if name in known else {}
            known[name] = call.contract, {**(call.checks or {}), **declared}
            first = PlannedCall(name, dict(call.as_given), money_of(call.amount()), call.contract)
        calls = list_calls(first, self._planned, {name: contract for name, (contract, _) in known.items()})
        tools = [GatedTool(*known[name], tuple(each for each in calls if each.tool == name)) for name in known]
        return tools, Plan(request.workflow_id, request.tenant, tuple(known), calls)

    def _build_checks(self, request: GateRequest) -> Iterator[Check]:
        tools, plan = self._describe(request)
        built_in: dict[str, list[tuple[GatedTool, CheckSpec]]] = {}
        functions = {(name, id(function)): ("", function) for name, function in self._own.items()}
        for tool in tools:
            needs_lane = tool.contract.undo is not None or tool.contract.probe is not None
            for name, spec in {LANE: CheckSpec(is_on=needs_lane), **tool.checks}.items():
                if not spec.is_on or name in self._skip:
                    continue
                if spec.function is None:
                    built_in.setdefault(name, []).append((tool, spec))
                else:
                    function = self._load(tool.name, name, spec)
                    functions.setdefault((name, id(function)), (tool.name, function))
        runtime = request.runtime
        of_compensator = runtime.undo_connections if isinstance(runtime, HostedRuntime) else None
        connections = Connections(runtime.settings, self._connections, of_compensator)
        if request.call is not None and (caller := current_caller.get()) is not None:
            for tool, spec in built_in.get(CREDENTIALS, ()):
                if tool.name == request.call.contract.tool_name:
                    connections.use_caller(connection_name(spec, tool.contract), caller)
        for name in SERVICE_CHECKS:
            if not (request.is_preliminary and name in (CREDENTIALS, QUOTA)):
                yield from build_service_checks(name, built_in.get(name, ()), connections, self._within_ms)
        yield from self._limit_checks(built_in.get(LIMITS, ()), plan)
        yield from self._resource_checks(built_in.get(RESOURCES, ()), request)
        yield from self._lane_checks([tool for tool, _ in built_in.get(LANE, ())], request)
        for (name, _), (subject, function) in functions.items():
            yield Check(name, subject, functools.partial(function, plan))

    def _limit_checks(self, specs: Sequence[tuple[GatedTool, CheckSpec]], plan: Plan) -> Iterator[Check]:
        limited = [("", self._limits, plan.calls), *((tool.name, spec.limits, tool.calls) for tool, spec in specs)]
        for subject, limits, calls in limited:
            if limits is not None:
                yield Check(LIMITS, subject, functools.partial(why_over_limits, limits, calls))

    def _resource_checks(self, specs: Sequence[tuple[GatedTool, CheckSpec]], request: GateRequest) -> Iterator[Check]:
        wanted = [(tool.name, keys_of_calls(tool.calls), spec.recent_ms) for tool, spec in specs]
        for subject, keys, own_ms in (("", keys_of_ids(self._resources), None), *wanted):
            if keys:
                recent_ms = self._recent_ms if own_ms is None else own_ms
                ids = (request.workflow_id, request.parent_id)
                yield Check(RESOURCES, subject, functools.partial(why_held, keys, recent_ms, *ids, self._within_ms))

    def _lane_checks(self, tools: Sequence[GatedTool], request: GateRequest) -> Iterator[Check]:
        if (kafka := find_kafka_settings(request.runtime)) is None:  # a sandbox serves every lane
            return
        for lane in dict.fromkeys(lane_of(tool.contract) for tool in tools):
            names = frozenset(tool.name for tool in tools if lane_of(tool.contract) == lane)
            key = LANE, kafka.bootstrap_servers, kafka.topics.lane_group(lane), names
            yield Check(LANE, lane, functools.partial(why_not_served, lane, names, kafka, self._within_ms), key)
