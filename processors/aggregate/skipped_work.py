"""Notice a job that succeeds without redoing what an earlier run's rollback has undone.

Suppose that a job charges a card, notes "paid" in a table that amends does not record, and is rolled back. Its next run
reads "paid", and ships the order unpaid. The only sign is that it never calls the tool or, in a batch, that it calls it
for other items. That also matches a run that pays in another way, so nothing is undone for it.

An item is known by its *marks*: its call's resources or, without those, each argument that no other call of the tool
has had, except texts and times. A new request id therefore does not make it another item.

The check misses items that only a text tells apart, a run that calls no tool, one that has a single item in place of
another, and the items of a job with `once` that has ended at a refusal.
"""

from __future__ import annotations

from collections import Counter, defaultdict
from collections.abc import Iterable, Sequence

from amends.processors.aggregate.workflow import Workflow
from amends.processors.model.same_record import as_resources, declared_resources, name_of, record_address
from amends.processors.model.state.base import NOWHERE
from amends.processors.model.state.step import ABSENT, NO_EFFECT, PRESENT, AttemptState, Step
from amends.processors.model.step_queries import call_status, has_undone_any
from amends.schemas.contract import stays_after_undo
from amends.schemas.rules.data_flow import UNKNOWN_ID, newly_made
from amends.schemas.rules.jobs import UNDONE_IDS_LENGTH_MAX, WORDING, is_run_again

TOOLS_MAX = 20
ITEMS_MAX = 4
"""How many items of each tool are handed on. A batch that follows its notes skips the first ones."""

Marks = frozenset[str]


def list_undone_tools(workflow: Workflow) -> str:
    """Return the `UNDONE_TOOLS` of a run that was rolled back."""
    tools = {*workflow.header.job.undone_tools.splitlines(), *(step.tool_name for step in _list_undone(workflow))}
    return "\n".join(sorted(tools)[:TOOLS_MAX])


def list_undone_items(workflow: Workflow) -> str:
    """Return the `UNDONE_ITEMS` of a run that was rolled back. Those that it has skipped itself are handed on again."""
    left_out = _list_derived(workflow) | _list_taken_back(workflow)
    wanted = (step for step in _list_undone(workflow) if step.number not in left_out)
    items = ({} if _must_choose_again(workflow) else _mark_items(wanted)) | _find_skipped_items(workflow)
    lines = (f"{tool}\t{' '.join(sorted(marks))}\n" for tool in items for marks in items[tool][:ITEMS_MAX])
    return "".join(lines)[:UNDONE_IDS_LENGTH_MAX].rpartition("\n")[0]


def list_skipped_tools(workflow: Workflow) -> str:
    """Return the `UNDONE_TOOLS` of a success. A run that has changed nothing, as for a cancelled order, has none."""
    if not any(step.effect is not NO_EFFECT and call_status(step) is PRESENT for step in workflow.steps):
        return ""
    redone = {step.tool_name for step in workflow.steps} - _find_skipped_items(workflow).keys()
    return "\n".join(tool for tool in workflow.header.job.undone_tools.splitlines() if tool not in redone)


def _must_choose_again(workflow: Workflow) -> bool:
    """Whether a job with choices has ended at a refusal, such as "sold out". Its next run should have other items."""
    regular = [step for step in workflow.steps if not step.job.is_on_error]
    last = regular[-1].attempts[-1:] if regular else ()
    return workflow.header.job.has_choices and any(each.state is AttemptState.FAILED for each in last)


def _list_undone(workflow: Workflow) -> list[Step]:
    """Return the steps whose effect is gone, except those of tools that only an `except` block has called."""
    regular = {step.tool_name for step in workflow.steps if not step.job.is_on_error}
    undone = []
    for step in filter(has_undone_any, workflow.steps):
        contract = workflow.contract_of(step)
        is_gone = contract is not None and contract.undo is not None and not stays_after_undo(contract)
        if is_gone and step.tool_name in regular:
            undone.append(step)
    return undone


def _find_skipped_items(workflow: Workflow) -> dict[str, list[Marks]]:
    """Return the undone items of each tool of which this run has left out the first, and at least half."""
    undone: dict[str, list[Marks]] = defaultdict(list)
    for line in workflow.header.job.undone_items.splitlines():
        tool, _, marks = line.rpartition("\t")
        undone[tool].append(frozenset(marks.split()))
    taken_back = _list_taken_back(workflow)
    calls = [step for step in workflow.steps if step.tool_name in undone and step.number not in taken_back]
    made = _mark_items(calls)
    chosen = _mark_items(_drop_replaced_refusals(calls))
    skipped = {}
    for tool, items in undone.items():
        # A refused call and its replacement share their item's marks, so only `chosen` has those.
        seen = set[str]().union(*made.get(tool, ()), *chosen.get(tool, ()))
        missing = [seen.isdisjoint(marks) for marks in items]
        is_other_choice = len(items) == len(chosen.get(tool, ())) == 1  # such as a train for a flight
        is_unclear = tool not in made and any(step.tool_name == tool for step in workflow.steps)
        if not (is_other_choice or is_unclear) and missing[0] and 2 * sum(missing) >= len(items):
            skipped[tool] = items
    return skipped


def _drop_replaced_refusals(calls: Sequence[Step]) -> list[Step]:
    """Leave out each refused call after which the run has gone back to a savepoint and called the tool again."""
    last_epoch = {step.tool_name: step.epoch for step in calls}
    return [step for step in calls if step.epoch >= last_epoch[step.tool_name] or call_status(step) is not ABSENT]


def _mark_items(steps: Iterable[Step]) -> dict[str, list[Marks]]:
    """Return each tool's items, in their order. SQL and the calls of older producers show none."""
    by_tool: dict[str, list[Marks]] = defaultdict(list)
    for step in steps:
        if is_run_again(step.tool_name):
            continue
        if resources := declared_resources(step):
            by_tool[step.tool_name].append(frozenset({name_of(sorted(resources))}))
        elif step.chat.values:
            marks = {each for each in step.chat.values.split() if each != UNKNOWN_ID and not each.startswith(WORDING)}
            by_tool[step.tool_name].append(
                frozenset(marks if WORDING in step.chat.values else {step.call_digest, *marks})
            )
    return {tool: _drop_shared_marks(list(dict.fromkeys(items))) for tool, items in by_tool.items()}


def _drop_shared_marks(items: Sequence[Marks]) -> list[Marks]:
    counts = Counter(mark for marks in items for mark in marks)
    return [own for marks in items if (own := frozenset(mark for mark in marks if counts[mark] == 1))]


def _list_taken_back(workflow: Workflow) -> set[int]:
    """Return the steps after whose undo the run has gone on, as it does from a savepoint."""
    last = max((step.first_offset for step in workflow.steps), default=NOWHERE)
    return {step.number for step in workflow.steps if step.undo and NOWHERE < step.undo.over_offset < last}


def _list_derived(workflow: Workflow) -> set[int]:
    """Return the steps that name an id from another tool's result. Such an id is new in each run."""
    derived = set()
    makers: dict[str, set[str]] = defaultdict(set)
    for step in workflow.steps:
        if step.flow is None:
            continue
        names = declared_resources(step) or {*step.flow.uses, *step.chat.values.split()}
        if any(makers[name] - {step.tool_name} for name in names):
            derived.add(step.number)
        returned = as_resources(record_address(step, workflow.contract_of(step), "output"))
        for name in (*returned, *newly_made(step.flow.makes or (), step.flow.uses)):
            makers[name].add(step.tool_name)
    return derived
