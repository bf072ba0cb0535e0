"""Select the undos of a workflow that can run now, and group them into batches.

A batch starts with a step that is ready in the dependency graph and whose undo is due. It continues with the steps that
become ready as it proceeds, provided that they are also due and in the same lane. A chain of dependent steps therefore
forms one batch, and independent steps form separate batches, up to a limit per tool and per lane. Among ready steps,
the one whose undo window closes first goes first, then the later step.

Each command costs several round trips, so a large rollback also fills its batches of one with other independent steps
of the same tool. Those batches grow as undos close, so a broken service gets only single undos.

A batch holds up to 32 undos. One workflow has at most 4 batches per tool and 8 per lane under way. A compensator runs
them side by side (`compensators.core.sequences`).
"""

from __future__ import annotations

from collections import defaultdict
from collections.abc import Callable, Collection, Iterable, Sequence
from heapq import heappop, heappush
from itertools import chain, islice

from amends.processors.aggregate.covered_steps import (
    may_be_going_with_another,
    may_be_undone_late,
    waits_for_agents_undo,
)
from amends.processors.aggregate.dependency_graph import DependencyGraph, Rank
from amends.processors.aggregate.linear_order import LinearOrder
from amends.processors.aggregate.workflow import Workflow
from amends.processors.model.messages import RepeatTimes
from amends.processors.model.state.step import Step
from amends.processors.model.state.undo import CLOSED_UNDO, UNDO_DUE, UNDO_OPEN
from amends.processors.model.step_queries import has_open_attempt, settles_at_ms, undo_arguments_for
from amends.processors.model.undo_window import is_closed
from amends.processors.steps.undo_attempts import abandoned_at_ms
from amends.schemas._record import Record
from amends.schemas.contract import PLAIN, POSTGRES_TRANSACTION, Contract, Idempotency, lane_of

UNDO_BATCH_MAX = 32
TOOL_BATCHES_MAX = 4
LANE_BATCHES_MAX = 8
EXAMINED_MAX = 64
"""How many ready steps of one tool are examined, in priority order. Some of them may be waiting for a backoff."""

UndoBatch = list[tuple[Step, Contract]]


class ReadyWork(Record):
    """The work that is ready: the first undo of each batch, steps that may need a re-send, and child workflows."""

    order: DependencyGraph | LinearOrder
    heads: UndoBatch
    unsure: UndoBatch
    children: list[Step]  # to be sent a rollback request
    spare: dict[str, list[Step]]  # by contract, the ready steps beyond their tool's limit of batches


def ready(
    workflow: Workflow, now_ms: int, wake: Callable[[int], None], overtaking: Sequence[Step], permitted: Collection[int]
) -> ReadyWork:
    """Return the work that is ready now, and call `wake` with each time at which more will be.

    Args:
        overtaking: The steps that are ready although stalled steps hold them.
        permitted: The steps of the batches that are under way. They go first, or else a batch would lose its place
            between two of its undos, and run beside its replacement.
    """
    dependencies = workflow.undo_order()
    kept_back = workflow.kept_back()
    postponed = workflow.postponed()
    made = ReadyWork(dependencies, [], [], [], defaultdict(list))
    under_way = defaultdict[str, set[str]](set)  # by lane, a name for each batch
    heads: list[tuple[Rank, Step, Contract]] = []
    queues: list[Iterable[Rank]] = list(dependencies.ready.values())
    if permitted:
        pending = filter(dependencies.is_pending, permitted)
        begun = sorted(dependencies.rank_of(each) for each in pending if not dependencies.held_by(each))
        queues = [
            chain(
                [rank for rank in begun if workflow.steps[rank[2]].tool_name == tool],
                (rank for rank in queue if rank[2] not in permitted),
            )
            for tool, queue in dependencies.ready.items()
        ]
    if overtaking:
        queues.append([dependencies.rank_of(step.number) for step in overtaking])
    for queue in queues:
        free = (rank for rank in queue if rank[2] not in kept_back) if kept_back else queue
        free = (rank for rank in free if rank[2] not in postponed) if postponed else free
        heads.extend(_of_tool(workflow, islice(free, EXAMINED_MAX), now_ms, wake, under_way, made))
    for _, _, step, contract in sorted([(head[1].number not in permitted, *head) for head in heads]):
        of_lane = under_way[lane_of(contract)]
        if len(of_lane) < LANE_BATCHES_MAX:
            of_lane.add(step.step_id)
            made.heads.append((step, contract))
    return made


def _of_tool(
    workflow: Workflow,
    queue: Iterable[Rank],
    now_ms: int,
    wake: Callable[[int], None],
    under_way: dict[str, set[str]],
    made: ReadyWork,
) -> list[tuple[Rank, Step, Contract]]:
    """Return the steps of one tool that can start a batch, within the limit left by its running batches."""
    found: list[tuple[Rank, Step, Contract]] = []
    owners: set[str] = set()  # the undos of one batch have the same owner
    for rank in queue:
        step = workflow.steps[rank[2]]
        if step.undo is not None and step.undo.state is UNDO_DUE:
            if step.child is not None:
                made.children.append(step)
            elif len(found) >= TOOL_BATCHES_MAX:  # it cannot start a batch before one of those does
                made.spare[step.contract].append(step)
                continue
        contract = workflow.contract_of(step)
        if contract is None or _waits_for_an_end(workflow, step, contract):
            continue
        if step.undo is not None and step.undo.state is UNDO_OPEN:
            owners.add(step.undo.owner)
            under_way[lane_of(contract)].add(step.undo.owner)
        elif step.undo is None or step.undo.state in CLOSED_UNDO:
            if len(made.unsure) < LANE_BATCHES_MAX:
                made.unsure.append((step, contract))
        else:
            due_ms = _due_at_ms(step, contract, now_ms)
            if due_ms is None:
                continue
            if due_ms > now_ms:
                wake(due_ms)
            else:
                found.append((rank, step, contract))
    return found[: max(0, TOOL_BATCHES_MAX - len(owners))]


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
                    continue
                may_follow = base not in postponed or _waits_only_for(workflow, workflow.steps[base], run)
                if may_follow and (member := _member(workflow, base, lane_of(contract), now_ms)):
                    heappush(waiting, (dependencies.rank_of(base), *member))
        if not waiting:
            break
        _, following, terms = heappop(waiting)
        run.append((following, terms))
        done.append(following.number)
    return run


def fill_batch(workflow: Workflow, batch: UndoBatch, spare: list[Step], fresh: RepeatTimes, now_ms: int) -> None:
    """Move independent steps from `spare`, which have the contract of the batch's first step, to a batch of one."""

    def may_share(step: Step) -> bool:
        # A step in two commands would stop one of them as busy, and the rest of that batch would wait for its repeat.
        is_new = step.undo is not None and not (step.undo.attempt or step.undo.generation)
        return is_new and fresh.get((step.step_id, 0, 0), 0) <= now_ms

    head, contract = batch[0]
    if len(batch) > 1 or workflow.coverage.is_used or not (may_share(head) and _is_cheap_to_repeat(contract)):
        return
    # With fewer undos under way than have closed, the tool's slow start leaves permits for other workflows.
    left = len(workflow.outstanding)
    size = min(left, len(workflow.marked) - left, EXAMINED_MAX) // TOOL_BATCHES_MAX
    while spare and len(batch) < size:
        step = spare.pop(0)
        if may_share(step) and (member := _member(workflow, step.number, lane_of(contract), now_ms)):
            batch.append(member)


def _is_cheap_to_repeat(contract: Contract) -> bool:
    """Whether it does no harm that a crash or a hanging undo leaves the rest of a batch in doubt.

    An undo that reads its record could then take another writer's change for its own.
    """
    if contract.undo is None or contract.verify or contract.captures or contract.restores != PLAIN:
        return False
    return contract.undo.idempotency is not Idempotency.NEITHER and contract.undo.attempts_max > 1


def _waits_only_for(workflow: Workflow, step: Step, batch: UndoBatch) -> bool:
    """Whether a postponed transaction may follow a batch, which restores all the data that later steps destroyed.

    A batch stops at an undo that does not close, so the last copy stays. The database shows which undos have run.
    """
    if step.tool_name != POSTGRES_TRANSACTION or workflow.abandoned:
        return False
    later = {number for number, at in workflow.safeguards.recovering.items() if at > step.first_offset}
    return later <= {member.number for member, _ in batch}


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
