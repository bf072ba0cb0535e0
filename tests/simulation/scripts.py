"""Generates the agents' scripts from a seed. Each feature has an independent random stream."""

from __future__ import annotations

from collections.abc import Callable, Iterable
from dataclasses import dataclass, replace
from enum import Enum
from random import Random

from tests.simulation.external_services import (
    APPROVAL_KINDS,
    COMPLETE_KINDS,
    DEFERRED_KINDS,
    KEY,
    KINDS,
    NATURAL,
    NEITHER,
    PIVOT_KINDS,
    SETTLE_MS,
    SPECIAL_KINDS,
    Kind,
    Tool,
    ToolExtras,
)

from amends.schemas.policy import Around, FailedBy, PastPivot, Policy

DEPTH_MAX = 2
"""The deepest nesting of child workflows."""


@dataclass(frozen=True, slots=True)
class SavepointRollback:
    """A single rollback to a savepoint, which the agent requests after one of its calls."""

    after: int
    to: int


class Independence(Enum):
    """How a workflow that is started inside another is independent of it."""

    UNDECLARED = "nothing is written of it"  # as the SDK does
    DECLARED = "CHILD_STARTED and STARTED say that it is detached"


@dataclass(frozen=True, slots=True)
class Child:
    """A child workflow that an agent starts before one of its calls."""

    before: int
    script: Script
    waits: bool  # the parent waits for the child to end
    independence: Independence | None = None  # set if the workflow is independent of the one that starts it


@dataclass(frozen=True, slots=True)
class Script:
    """What an agent intends to do."""

    workflow_id: str
    tools: tuple[Tool, ...]
    fails_at_the_end: bool
    tries_max: int = 2
    on_failure: str = "fail"  # or "skip" to the next call, or roll "back" to the last savepoint and continue
    thinks_ms: int = 0  # at most, before each call
    bases: tuple[tuple[int, ...], ...] = ()  # by call: the earlier calls whose ids are among its arguments, if known
    declared: tuple[tuple[int, ...], ...] = ()  # by call: the earlier calls that it declares as dependencies
    savepoints: frozenset[int] = frozenset()  # calls before which a savepoint is taken
    planned_rollbacks: tuple[SavepointRollback, ...] = ()
    is_careful: bool = True  # continues from the first undone call, even if that precedes the savepoint
    children: tuple[Child, ...] = ()
    plans: bool = False  # a model plans the calls, so each try has a new tool-call id
    planned_twice: frozenset[int] = frozenset()  # calls that the model plans again after they succeeded
    own_undos: tuple[tuple[int, int], ...] = ()  # (call, the earlier call that it undoes)
    policy: Policy | None = None
    deadline_ms: int | None = None
    successors: int = 0  # how many more agents try in turn to finish the workflow
    abandons: bool = False  # its success leaves out the calls from which it got no result
    resolves: bool = False  # it has unknown outcomes probed before it reports success
    starts_after_ms: int = 0
    undo_for_ms: int = 0
    pauses: bool = False  # its first agent pauses the workflow instead of finishing it
    parallel: frozenset[int] = frozenset()  # calls that are made together with the next one
    queued: tuple[tuple[int, Script], ...] = ()  # (call, the job that its tool queues)
    is_queued: bool = False  # it is such a job


def script_of(workflow_id: str, rng: Random, flow: Random, *, for_compensators: bool) -> Script:
    count = rng.choice((1, 1, 2, 3) if for_compensators else (1, 2, 3, 4))
    accounts = ("", "", "a", "b")
    tools = tuple(
        Tool(f"{workflow_id}-tool{number}", rng.choice(KINDS), flow.choice(accounts)) for number in range(count)
    )
    fails, tries = rng.random() < (0.9 if for_compensators else 0.5), rng.choice((1, 2, 3))
    thinks_ms = rng.choice((0, 0, 20, 300, 3_000))
    on_failure = rng.choice(("fail", "skip"))
    bases = tuple(_some_before(number, flow, 0.4) for number in range(count))
    declared = tuple(_some_before(number, flow, 0.1) for number in range(count))
    return Script(workflow_id, tools, fails, tries, on_failure, thinks_ms, bases, declared)


def script_of_many_calls(rng: Random) -> Script:
    """Return a failing job that calls one tool so often that its independent undos share batches."""
    kind = Kind(KEY, rng.choice((KEY, NATURAL)), probe=True, has_default_attempts=True)
    tool = Tool("many-tool", kind, extras=ToolExtras(resources=("input.subject",)))
    count = rng.randint(20, 30)
    bases = tuple(_some_before(number, rng, 0.01) for number in range(count))
    return Script("many", (tool,) * count, True, tries_max=3, on_failure="skip", bases=bases, declared=((),) * count)


def with_savepoints(script: Script, rng: Random) -> Script:
    """Let the agent take savepoints, go back to them, and go on."""
    count = len(script.tools)
    savepoints = frozenset(n for n in range(count) if rng.random() < 0.5) or frozenset({rng.randrange(count)})
    planned_rollbacks = []
    for _ in range(rng.choice((0, 1, 1, 2, 2))):
        to = rng.choice(sorted(savepoints))
        planned_rollbacks.append(SavepointRollback(rng.randrange(to, count), to))
    on_failure = "back" if rng.random() < 0.4 else script.on_failure
    return replace(
        script,
        savepoints=savepoints,
        planned_rollbacks=tuple(planned_rollbacks),
        on_failure=on_failure,
        is_careful=rng.random() < 0.8,
        fails_at_the_end=script.fails_at_the_end and rng.random() < 0.5,
    )


def with_special_tools(script: Script, rng: Random) -> Script:
    """Use tools with expiring keys, undo windows, shared registers or irreversible calls."""
    tools = (Tool(t.name, rng.choice(SPECIAL_KINDS), t.account) if rng.random() < 0.6 else t for t in script.tools)
    return replace(script, tools=tuple(tools))


def with_consent(script: Script, rng: Random) -> Script:
    """Let most workflows succeed or pause with `undo_for`, and give them calls that have a dry check or are final."""
    kinds = [kind for kind in SPECIAL_KINDS if kind.compares] * 2 + [PIVOT_KINDS[0]]
    return replace(
        script,
        tools=tuple(Tool(t.name, rng.choice(kinds), t.account) if rng.random() < 0.35 else t for t in script.tools),
        fails_at_the_end=rng.random() < 0.1,
        undo_for_ms=rng.choice((0, 2_000, 20_000, 60_000, 60_000)),
        pauses=rng.random() < 0.25,
    )


def as_lasting_turn(script: Script) -> Script:
    """Let a turn succeed soon and stay undoable, so that one request often covers several."""
    tools = tuple(Tool(t.name, KINDS[0], t.account) if t.kind.irreversible else t for t in script.tools)
    return replace(script, tools=tools, fails_at_the_end=False, on_failure="skip", thinks_ms=0, undo_for_ms=60_000)


def with_deferred_work(script: Script, rng: Random) -> Script:
    """Use services that accept a request and execute it later."""
    tools = (Tool(t.name, rng.choice(DEFERRED_KINDS), t.account) if rng.random() < 0.6 else t for t in script.tools)
    return replace(script, tools=tuple(tools))


def with_hidden_pending_undos(script: Script) -> Script:
    """Make services hide that an accepted undo is pending."""
    tools = (
        Tool(t.name, replace(t.kind, hides_pending=True), t.account) if t.kind.undo_later else t for t in script.tools
    )
    return replace(script, tools=tuple(tools))


def with_approvals(script: Script, rng: Random) -> Script:
    """Let the agent make calls that an operator approves."""
    guarded = (Tool(t.name, rng.choice(APPROVAL_KINDS), t.account) if rng.random() < 0.5 else t for t in script.tools)
    return replace(script, tools=tuple(guarded))


def with_retry_deadlines(script: Script, rng: Random) -> Script:
    """Give some undos a short retry deadline."""
    hurried = (
        Tool(t.name, replace(t.kind, retry_within_ms=rng.choice((500, 3_000, 9_000))), t.account, t.extras)
        if rng.random() < 0.6 and not t.kind.irreversible
        else t
        for t in script.tools
    )
    return replace(script, tools=tuple(hurried))


def with_children(script: Script, rng: Random, depth: int = 1) -> Script:
    """Let the agent begin children, which may begin children of their own."""
    children = []
    for number in range(rng.choice((0, 1, 1, 2) if depth == 1 else (0, 0, 1))):
        child = script_of(f"{script.workflow_id}c{number}", rng, rng, for_compensators=False)
        count = min(len(child.tools), 2)
        child = replace(
            child,
            tools=child.tools[:count],
            bases=child.bases[:count],
            declared=child.declared[:count],
            fails_at_the_end=rng.random() < 0.15,
            on_failure=rng.choice(("skip", "skip", "fail")),
        )
        child = with_children(child, rng, depth + 1) if depth < DEPTH_MAX else child
        children.append(Child(rng.randrange(len(script.tools)), child, waits=rng.random() < 0.7))
    return replace(script, children=tuple(children))


def with_plans(script: Script, rng: Random) -> Script:
    """Let a model plan the calls, and some of them twice."""
    planned_twice = frozenset(number for number in range(len(script.tools)) if rng.random() < 0.5)
    kinds = [kind for kind in KINDS if not kind.from_input]  # two effects of one call must be told apart
    tools = (Tool(t.name, rng.choice(kinds), t.account) if t.kind.from_input else t for t in script.tools)
    return replace(script, tools=tuple(tools), plans=True, planned_twice=planned_twice)


def with_detached_workflows(script: Script, rng: Random) -> Script:
    """Detach some of the workflows that an agent starts."""
    children = tuple(
        replace(
            child,
            script=with_detached_workflows(child.script, rng),
            independence=rng.choice((None, Independence.UNDECLARED, Independence.DECLARED)),
        )
        for child in script.children
    )
    return replace(script, children=children)


def with_policies(script: Script, rng: Random) -> Script:
    """Give each workflow a failure policy, some tools a failure limit, and most workflows a pivot."""
    policy = Policy(
        failed_calls_max=rng.choice((None, None, 0, 1, 2)),
        failed_by=frozenset(by for by in FailedBy if rng.random() < 0.8),
        around_waiting=rng.choice(tuple(Around)),
        before_irreversible=rng.choice(tuple(Around)),
        past_pivot=rng.choice(tuple(PastPivot)),
        finish_attempts_max=rng.choice((0, 1, 3)),
        finish_within_ms=rng.choice((3_000, 20_000, 120_000)),
        parallel_undos=rng.random() < 0.5,
    )
    pivot = rng.choice((None, *range(len(script.tools))))
    tools = list(script.tools)
    for number, tool in enumerate(tools):
        kind = rng.choice(PIVOT_KINDS) if number == pivot else tool.kind
        failed_calls_max = rng.choice((None, None, None, 0, 1))
        if kind is not tool.kind or failed_calls_max is not None:
            tools[number] = Tool(tool.name, kind, tool.account, ToolExtras(failed_calls_max))
    return replace(
        script,
        tools=tuple(tools),
        policy=policy,
        deadline_ms=rng.choice((None, None, 2_000, 15_000)),
        successors=rng.choice((0, 1, 2, 4)) if policy.past_pivot is PastPivot.FINISH else 0,
        children=tuple(replace(child, script=with_policies(child.script, rng)) for child in script.children),
    )


def with_covering(script: Script, rng: Random, *, keeps_dependencies: bool) -> Script:
    """Let one call's undo cover later calls, as deleting a cart also removes its items.

    If `keeps_dependencies` is set, the covered calls keep their other dependencies.
    """
    tools = list(script.tools)
    may_cover = [n for n, tool in enumerate(tools[:-1]) if not tool.kind.irreversible and not tool.kind.compares]
    if not may_cover:
        return script
    first = rng.choice(may_cover)
    bases, declared = list(script.bases or ((),) * len(tools)), list(script.declared or ((),) * len(tools))
    covered = []
    for number in range(first + 1, len(tools)):
        if rng.random() < 0.7 and not tools[number].kind.irreversible and not tools[number].kind.compares:
            covered.append(tools[number].name)
            if keeps_dependencies:
                bases[number] = tuple(sorted({first, *bases[number]}))
                continue
            tools[number] = Tool(tools[number].name, tools[number].kind, "", tools[number].extras)
            bases[number], declared[number] = (first,), ()
    extras = replace(tools[first].extras, covers=tuple(covered))
    tools[first] = Tool(tools[first].name, tools[first].kind, "", extras)
    return replace(script, tools=tuple(tools), bases=tuple(bases), declared=tuple(declared))


def with_agent_undos(script: Script, rng: Random) -> Script:
    """Let the agent undo one of its calls by itself, by another call."""
    tools = list(script.tools)
    if len(tools) < 2:
        return script
    taken = rng.randrange(len(tools) - 1)
    by = rng.randrange(taken + 1, len(tools))
    does_the_same = ToolExtras(covers=tools[taken].extras.covers)  # an irreversible call has no undo that would cover
    tools[by] = Tool(f"{script.workflow_id}-back{by}", rng.choice(PIVOT_KINDS), "", does_the_same)
    kind = rng.choice([kind for kind in KINDS if not kind.from_input])
    extras = replace(tools[taken].extras, agent_tool=tools[by].name)
    tools[taken] = Tool(tools[taken].name, kind, tools[taken].account, extras)
    return replace(script, tools=tuple(tools), own_undos=((by, taken),))


def with_abandoning(script: Script, rng: Random) -> Script:
    """Let the agent go on after a call that gave it no result, usually without repeating it, and succeed."""
    return replace(
        script,
        abandons=True,
        resolves=rng.random() < 0.3,
        tries_max=rng.choice((1, 1, script.tries_max)),
        on_failure=rng.choice(("skip", "skip", script.on_failure)),
        fails_at_the_end=script.fails_at_the_end and rng.random() < 0.2,
        children=tuple(replace(child, script=with_abandoning(child.script, rng)) for child in script.children),
    )


def with_late_requests(script: Script, rng: Random) -> Script:
    """Let unanswered requests land late wherever a probe or `verify` could notice that."""
    tools = tuple(_with_slow_service(tool, rng) for tool in script.tools)
    children = tuple(replace(child, script=with_late_requests(child.script, rng)) for child in script.children)
    return replace(script, tools=tools, children=children)


def _with_slow_service(tool: Tool, rng: Random) -> Tool:
    kind = tool.kind
    if kind.later or kind.undo_later:  # it declares how long it may take
        return tool
    kind = replace(kind, undo_lands_late=kind.verify and kind.undo is NEITHER)
    if kind.probe:
        kind = replace(
            kind,
            call_lands_late=kind.key_ttl_ms is None,  # simulated keys expire in seconds, and real ones in hours
            probes_by_arguments=not (kind.from_input or kind.irreversible) and rng.random() < 0.5,
            settle_ms=rng.choice((SETTLE_MS, SETTLE_MS, 20_000)),  # a reply does not wait for the long one
        )
    return Tool(tool.name.removeprefix(f"{kind.lane}."), kind, tool.account, tool.extras)


def with_parallel_calls(script: Script, rng: Random) -> Script:
    """Let the agent make two calls at once, where the second needs nothing of the first."""
    before = {*script.savepoints, *(child.before for child in script.children), *(by for by, _ in script.own_undos)}
    parallel: set[int] = set()
    for first in range(len(script.tools) - 1):
        is_needed = any(first in needs[first + 1] for needs in (script.bases, script.declared))
        is_between = first + 1 in before or any(back.after == first for back in script.planned_rollbacks)
        if not (is_needed or is_between or first - 1 in parallel) and rng.random() < 0.8:
            parallel.add(first)
    return replace(script, parallel=frozenset(parallel))


def with_queued_job(script: Script, rng: Random, *, is_complete: bool) -> Script:
    """Let one tool queue a job, which is to be undone with its call."""
    callers = [number for number, tool in enumerate(script.tools) if not tool.kind.later]
    if not callers:
        return script
    job = script_of(f"{script.workflow_id}q", rng, rng, for_compensators=True)
    job = with_complete_contracts(job, rng) if is_complete else job
    job = replace(job, fails_at_the_end=rng.random() < 0.3, on_failure="fail", is_queued=True)
    return replace(script, queued=((rng.choice(callers), job),))


def with_complete_contracts(script: Script, rng: Random) -> Script:
    """Use only services that can answer every question that amends may have."""
    kinds = [kind for kind in COMPLETE_KINDS if not (script.plans and kind.from_input)]  # see `with_plans`
    tools = tuple(Tool(tool.name, rng.choice(kinds), tool.account) for tool in script.tools)
    children = tuple(replace(child, script=with_complete_contracts(child.script, rng)) for child in script.children)
    return replace(script, tools=tools, children=children)


def with_declared_resources(script: Script) -> Script:
    """Let every tool declare what it changes, so that unrelated calls are independent."""

    def declare(tool: Tool) -> ToolExtras:
        resource = "input.account" if tool.account else "input.subject"
        return replace(tool.extras, resources=(resource,))

    return _with_extras(script, declare)


def with_short_ids(script: Script, rng: Random) -> Script:
    """Make values misleading: ids are short, statuses repeat and look like ids, and accounts go undeclared."""

    def disguise(tool: Tool) -> ToolExtras:
        extras = replace(tool.extras, status=rng.choice(("in_progress", "on_hold", "open")))
        if not tool.kind.compares and rng.random() < 0.5:  # nothing else in a restore's contract names its register
            extras = replace(extras, resources=())
        if extras.covers or extras.agent_tool:  # these match a short id only under the same parameter name
            return extras
        # A contract with resources is incomplete if neither they nor its undo name the short id that others use.
        return replace(extras, has_short_ids=extras.resources == () or not tool.kind.from_input)

    return _with_extras(script, disguise)


def with_defaults(script: Script, rng: Random) -> Script:
    """Let every tool use the library's defaults, and most policies leave open what waits for an operator."""
    policy = script.policy
    if policy is not None and rng.random() < 0.8:
        policy = replace(policy, around_waiting=None, before_irreversible=rng.choice((None, None, *Around)))
    tools = (
        Tool(t.name.removeprefix(f"{t.kind.lane}."), t.kind, t.account, replace(t.extras, has_defaults=True))
        for t in script.tools
    )
    return replace(
        script,
        tools=tuple(tools),
        policy=policy,
        children=tuple(replace(child, script=with_defaults(child.script, rng)) for child in script.children),
        queued=tuple((call, with_defaults(job, rng)) for call, job in script.queued),
    )


def _with_extras(script: Script, choose: Callable[[Tool], ToolExtras]) -> Script:
    tools = tuple(Tool(t.name.removeprefix(f"{t.kind.lane}."), t.kind, t.account, choose(t)) for t in script.tools)
    children = tuple(replace(child, script=_with_extras(child.script, choose)) for child in script.children)
    return replace(script, tools=tools, children=children)


def all_scripts(scripts: Iterable[Script]) -> list[Script]:
    """Return the scripts with those of all their children and jobs, parents first."""
    found = []
    for script in scripts:
        found += [script, *all_scripts(child.script for child in script.children), *(job for _, job in script.queued)]
    return found


def _some_before(number: int, flow: Random, rate: float) -> tuple[int, ...]:
    return tuple(base for base in range(number) if flow.random() < rate)
