"""Select the undos of a workflow that can run now, and group them into batches.

A batch starts with a step that is ready in the dependency graph and whose undo is due. It continues with the steps that
become ready as it proceeds, provided that they are also due and in the same lane. A chain of dependent steps therefore
forms one batch, and independent steps form separate batches, up to a limit per tool and per lane. Among ready steps,
the one whose undo window closes first goes first, then the later step.

A batch holds up to 32 undos. One workflow has at most 4 batches per tool and 8 per lane under way. A compensator runs
those of one lane in sequence.
"""

from __future__ import annotations

from collections.abc import Callable, Iterable, Sequence
from heapq import heappop, heappush
from itertools import islice

from amends.processors.aggregate.covered_steps import (
    may_be_going_with_another,
    may_be_undone_late,
    waits_for_agents_undo,
)
from amends.processors.aggregate.dependency_graph import DependencyGraph, Rank
from amends.processors.aggregate.linear_order import LinearOrder
from amends.processors.aggregate.workflow import Workflow
from amends.processors.model.state.step import Step
from amends.processors.model.state.undo import CLOSED_UNDO, UNDO_DUE, UNDO_OPEN
from amends.processors.model.step_queries import has_open_attempt, settles_at_ms, undo_arguments_for
from amends.processors.model.undo_window import is_closed
from amends.processors.steps.undo_attempts import abandoned_at_ms
from amends.schemas._record import Record
from amends.schemas.contract import Contract, lane_of

UNDO_BATCH_MAX = 32
EXAMINED_MAX = 64
"""How many ready steps of one tool are examined, in priority order. Some of them may be waiting for a backoff."""


class WorkflowUndoLimits(Record):
    """How many undos of one workflow may run at the same time."""

    of_lane: int = 8
    of_tool: int = 4


BOUNDS = WorkflowUndoLimits()

UndoBatch = list[tuple[Step, Contract]]


class ReadyWork(Record):
    """The work that is ready: the first undo of each batch, steps that may need a re-send, and child workflows."""

    order: DependencyGraph | LinearOrder
    heads: UndoBatch
    unsure: UndoBatch
    children: list[Step]  # to be sent a rollback request


def ready(
    workflow: Workflow,
    bounds: WorkflowUndoLimits,
    now_ms: int,
    wake: Callable[[int], None],
    overtaking: Sequence[Step] = (),
) -> ReadyWork:
    """Return the work that is ready now, and call `wake` with each time at which more will be.

    Args:
        overtaking: The steps that are ready although stalled steps hold them.
    """
    dependencies = workflow.undo_order()
    kept_back = workflow.kept_back()
    postponed = workflow.postponed()
    made = ReadyWork(dependencies, [], [], [])
    under_way: dict[str, int] = {}  # by lane
    heads: list[tuple[Rank, Step, Contract]] = []
    queues: Iterable[list[Rank]] = dependencies.ready.values()
    if overtaking:
        queues = [*queues, [dependencies.rank_of(step.number) for step in overtaking]]
    for queue in queues:
        free = (rank for rank in queue if rank[2] not in kept_back) if kept_back else queue
        free = (rank for rank in free if rank[2] not in postponed) if postponed else free
        heads.extend(_of_tool(workflow, islice(free, EXAMINED_MAX), bounds, now_ms, wake, under_way, made))
    for _, step, contract in sorted(heads):
        lane = lane_of(contract)
        if (running := under_way.get(lane, 0)) < bounds.of_lane:
            under_way[lane] = running + 1
            made.heads.append((step, contract))
    return made


def _of_tool(
    workflow: Workflow,
    queue: Iterable[Rank],
    bounds: WorkflowUndoLimits,
    now_ms: int,
    wake: Callable[[int], None],
    under_way: dict[str, int],
    made: ReadyWork,
) -> list[tuple[Rank, Step, Contract]]:
    """Return the steps of one tool that can start a batch, within the limit left by its running undos."""
    found: list[tuple[Rank, Step, Contract]] = []
    free = bounds.of_tool
    for rank in queue:
        step = workflow.steps[rank[2]]
        if step.undo is not None and step.undo.state is UNDO_DUE:
            if step.child is not None:
                made.children.append(step)
            elif len(found) >= bounds.of_tool:  # it cannot start before one of those does
                continue
        contract = workflow.contract_of(step)
        if contract is None or _waits_for_an_end(workflow, step, contract):
            continue
        if step.undo is not None and step.undo.state is UNDO_OPEN:
            free -= 1
            lane = lane_of(contract)
            under_way[lane] = under_way.get(lane, 0) + 1
        elif step.undo is None or step.undo.state in CLOSED_UNDO:
            if len(made.unsure) < bounds.of_lane:
                made.unsure.append((step, contract))
        else:
            due_ms = _due_at_ms(step, contract, now_ms)
            if due_ms is not None and due_ms > now_ms:
                wake(due_ms)
            elif due_ms is not None:
                found.append((rank, step, contract))
    return found[: max(0, free)]


def waits_for_late_undo(workflow: Workflow) -> bool:
    """Whether a rollback waits for minutes, because an undo of the agent's own may still land."""
    if not workflow.probes.known:
        return False
    steps = (workflow.steps[number] for number in workflow.outstanding)
    return any(may_be_undone_late(workflow, step, workflow.contract_of(step)) for step in steps)


def _waits_for_an_end(workflow: Workflow, step: Step, contract: Contract) -> bool:
    """Whether the step must wait for the outcome of a call or of another undo, which decides what is left to undo."""
    if workflow.coverage.is_used and (
        waits_for_agents_undo(workflow, step)
        or may_be_undone_late(workflow, step, contract)
        or may_be_going_with_another(workflow, step)
    ):
        return True
    return has_open_attempt(step)


def _due_at_ms(step: Step, contract: Contract, now_ms: int) -> int | None:
    """Return the earliest start of a step's undo, ignoring other steps, or None if it must wait for an event.

    For example, an undo that is already too late waits for the Timeout that abandons it.
    """
    undo = step.undo
    if undo is None or undo.state is not UNDO_DUE or contract.undo is None or undo_arguments_for(step) is None:
        return None
    given_up_ms = abandoned_at_ms(undo, contract)
    if (given_up_ms is not None and now_ms >= given_up_ms) or is_closed(step, contract, now_ms):
        return None
    return max(undo.not_before_ms, settles_at_ms(step, contract))


def build_batch(
    workflow: Workflow, dependencies: DependencyGraph | LinearOrder, step: Step, contract: Contract, now_ms: int
) -> UndoBatch:
    """Build a batch from `step` and the steps that only members of the batch hold."""
    run: UndoBatch = [(step, contract)]
    held: dict[int, int] = {}
    waiting: list[tuple[Rank, Step, Contract]] = []
    done = [step.number]
    postponed = workflow.postponed()
    while len(run) < UNDO_BATCH_MAX:
        while done:
            for base in dependencies.bases_of(done.pop()):
                held[base] = held.get(base, dependencies.held_by(base)) - 1
                if held[base]:
                    continue
                if not dependencies.is_pending(base):
                    done.append(base)
                elif (
                    base not in postponed and (member := _member(workflow, base, lane_of(contract), now_ms)) is not None
                ):
                    heappush(waiting, (dependencies.rank_of(base), *member))
        if not waiting:
            break
        _, following, terms = heappop(waiting)
        run.append((following, terms))
        done.append(following.number)
    return run


def _member(workflow: Workflow, number: int, lane: str, now_ms: int) -> tuple[Step, Contract] | None:
    step = workflow.steps[number]
    contract = workflow.contract_of(step)
    if (
        contract is None
        or lane_of(contract) != lane
        or number in workflow.kept_back()
        or _waits_for_an_end(workflow, step, contract)
    ):
        return None
    due_ms = _due_at_ms(step, contract, now_ms)
    return (step, contract) if due_ms is not None and due_ms <= now_ms else None
