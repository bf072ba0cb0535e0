"""Describes what a run has done to external systems, as the run's footprint. No I/O.

When a run closes, the store builds its footprint and saves it with the summary. Previews of bulk rollbacks and reports
later read many footprints, so a footprint holds all that they need without the run's events.
"""

from __future__ import annotations

from collections import defaultdict
from collections.abc import Callable, Container, Iterable, Iterator, Mapping, Sequence
from itertools import islice

from msgspec import Struct, structs

from amends.console.views.effects.claims import (
    OVERWRITES,
    is_unchecked,
    list_claims,
    list_compared_names,
    role_of,
)
from amends.console.views.effects.impact import GONE, Fate, ToolTotals, Totals, group_by_tool
from amends.console.views.money import Money, parse_money
from amends.console.views.row_counts import RowCounts
from amends.processors.aggregate.workflow import Workflow
from amends.processors.model import undo_window
from amends.processors.model.edited_undos import Share, find_share
from amends.processors.model.same_record import record_address
from amends.processors.model.state.base import truncate_text
from amends.processors.model.state.step import ABSENT, NO_EFFECT, Step
from amends.processors.model.state.undo import CLOSED_UNDO, UNDO_NOTHING, UNDONE, ClosedBy
from amends.processors.model.step_queries import call_status, find_residue, find_undo_warnings
from amends.processors.transitions.child_side import waits_for_operator
from amends.schemas.commands import Phase
from amends.schemas.contract import Contract, Effect
from amends.schemas.facts import Origin
from amends.schemas.rules.approvals import APPROVAL_INCIDENT
from amends.schemas.rules.record_names import declared_ids

_IDS_MAX = 5

RunId = tuple[str, int]
"""A workflow id, and the offset at which the run began."""


class Call(Struct, array_like=True, frozen=True, gc=False):
    """A call that has, or had, an effect. It is stored by field position, so only append fields."""

    number: int
    tool: str
    fate: Fate
    is_settled: bool  # A rollback has undone it, or an operator has decided on it.
    at_ms: int
    closes_at_ms: int | None
    amount: tuple[str, str] | None  # its size and currency
    tables: tuple[tuple[str, int, int, int], ...]
    claims: tuple[str, ...]
    is_at_risk: bool = False
    is_unchecked: bool = False  # Its undo neither compares nor commutes.
    lane: str = ""  # of its undo
    incident_step_id: str = ""  # its step, if that has had an incident
    compared: tuple[str, ...] = ()  # the names of the record that its undo compares with what the call wrote
    later_update: str = ""  # its undo's report that another writer had updated its rows
    residue: str = ""  # what its undo has left behind
    recount: str = ""  # its undo's report that another writer had written a row with a counter
    external_ids: tuple[str, ...] = ()  # once a rollback has reached it
    is_manual: bool = False  # An operator has marked it as undone.

    @property
    def money(self) -> Money | None:
        return self.amount and parse_money(*self.amount)

    @property
    def overwrites(self) -> bool:
        """Whether its undo restores an earlier value without comparing."""
        return any(role_of(claim) == OVERWRITES for claim in self.claims)

    def fate_at(self, now_ms: int) -> Fate:
        is_late = self.fate is Fate.TO_UNDO and self.closes_at_ms is not None and now_ms >= self.closes_at_ms
        return Fate.WINDOW_CLOSED if is_late else self.fate


class Reversal(Struct, array_like=True, frozen=True, gc=False):
    """A call that has been undone, or is being undone. It is stored by field position, so only append fields."""

    called_at_ms: int
    undone_at_ms: int | None  # None while its undo is outstanding
    claims: tuple[str, ...]
    superseded: tuple[str, ...] = ()  # instead of `claims`: its undo found a newer value, and an operator closed it


class Footprint(Struct, array_like=True, frozen=True, gc=False):
    """A run's effects and relatives. It is stored by field position, so only append fields."""

    phase: Phase  # NONE also for the placeholder of a child that never started
    is_rolled_back: bool  # entirely, and not only to a savepoint. The rollback may not have finished.
    is_compensating: bool
    needs_operator: bool
    is_observed: bool
    parent: RunId | None
    children: tuple[str, ...]
    calls: tuple[Call, ...]
    found: tuple[Call, ...] = ()  # the calls that found their effect already there, and now depend on it
    reversals: tuple[Reversal, ...] = ()

    @property
    def is_running(self) -> bool:
        return self.phase in (Phase.RUNNING, Phase.FINISHING)

    @property
    def has_finished_rollback(self) -> bool:
        return self.is_rolled_back and self.phase is not Phase.TURNED and not self.is_compensating


RunTree = Mapping[RunId, Footprint]
"""A run, followed by its descendants."""


def build_footprint(
    workflow: Workflow,
    find_amount: Callable[[Step], Money | None],
    resources: Mapping[str, Mapping[str, str]],
    tables: Mapping[str, Sequence[RowCounts]],
    row_claims: Mapping[str, Sequence[str]],
    find_time: Callable[[int], int | None] = lambda offset: None,
    paths: Mapping[str, Mapping[str, str]] | None = None,
) -> Footprint:
    """Return a run's footprint. The mappings are by step id, and `find_time` takes a ledger offset."""
    header = workflow.header
    calls = list[Call]()
    found = list[Call]()
    reversals = list[Reversal]()
    for step in workflow.steps:
        if step.child is not None or step.effect is NO_EFFECT:
            continue
        ids = declared_ids(resources.get(step.step_id, {})).values()
        if step.origin is Origin.EXISTED:
            used = list_claims(step, workflow.contract_of(step), ids, ())
            found.append(
                Call(
                    number=step.number,
                    tool=step.tool_name,
                    fate=Fate.NOTHING,
                    is_settled=True,
                    at_ms=step.first_at_ms,
                    closes_at_ms=None,
                    amount=None,
                    tables=(),
                    claims=(*used,),
                )
            )
            continue
        if step.undo is None and call_status(step) is ABSENT:
            continue
        contract = workflow.contract_of(step)
        money = find_amount(step)
        rows = tables.get(step.step_id, ())
        is_settled = (
            step.undo is not None and step.undo.state in CLOSED_UNDO and step.number not in workflow.outstanding
        )
        fate = _find_fate(step, contract, is_settled=is_settled)
        path = (paths or {}).get(step.step_id, {}).values()
        claims = tuple(list_claims(step, contract, ids, rows, row_claims.get(step.step_id, ()), path))
        if step.number in workflow.outstanding and not header.observe:
            reversals.append(Reversal(step.first_at_ms, None, claims))
        elif fate is Fate.UNDONE and step.undo is not None:
            reversals.append(Reversal(step.first_at_ms, find_time(step.undo.over_offset), claims))
        if is_settled and step.undo is not None and _is_superseded(step, fate):
            reversals.append(Reversal(step.first_at_ms, find_time(step.undo.over_offset), (), claims))
        later_update, recount = find_undo_warnings(step)
        call = Call(
            number=step.number,
            tool=step.tool_name,
            fate=fate,
            is_settled=is_settled,
            at_ms=step.first_at_ms,
            closes_at_ms=undo_window.closes_at_ms(step, contract),
            amount=_pack(money),
            tables=tuple((each.table, each.inserted, each.updated, each.deleted) for each in rows),
            claims=() if fate in GONE else claims,
            is_at_risk=is_at_risk(workflow, step),
            is_unchecked=is_unchecked(contract),
            lane=contract.undo.lane if contract and contract.undo else "",
            incident_step_id=step.step_id if step.incidents else "",
            compared=tuple(list_compared_names(step, contract, claims)),
            later_update=later_update,
            residue=truncate_text(find_residue(step, contract)) if fate is Fate.UNDONE else "",
            recount=recount,
            external_ids=()
            if step.undo is None
            else tuple(islice(ids or sorted(record_address(step, contract, "output")), _IDS_MAX)),
            is_manual=fate is Fate.UNDONE and step.undo is not None and step.undo.closed_by is ClosedBy.OPERATOR,
        )
        calls += _divide(call, find_share(step, contract))
    link = header.parent_link
    return Footprint(
        phase=Phase.NONE if link is not None and link.is_placeholder else header.phase,
        is_rolled_back=any(rollback.is_whole for rollback in header.rollbacks),
        is_compensating=workflow.is_compensating and not header.observe,
        needs_operator=header.phase is Phase.TURNED and waits_for_operator(workflow),
        is_observed=header.observe,
        parent=None if link is None else (link.parent_id, link.parent_offset),
        children=tuple(dict.fromkeys(step.child.workflow_id for step in workflow.steps if step.child is not None)),
        calls=tuple(calls),
        found=tuple(found),
        reversals=tuple(reversals),
    )


def _pack(money: Money | None) -> tuple[str, str] | None:
    return None if money is None else (f"{money.amount.copy_abs():f}", money.currency)


def _divide(call: Call, share: Share | None) -> list[Call]:
    """Return a call as the part that its edited undo takes back, and the part that remains in effect, if any."""
    if share is None or not (share.rest or call.is_settled):
        return [call]
    sent = structs.replace(call, amount=_pack(share.sent))
    if share.rest is None:
        return [sent]
    return [sent, structs.replace(call, fate=Fate.LOST, amount=_pack(share.rest), tables=())]


def _is_superseded(step: Step, fate: Fate) -> bool:
    is_manual = step.undo is not None and step.undo.closed_by is ClosedBy.OPERATOR
    return (is_manual or fate not in GONE) and any(each.kind == "changed_since" for each in step.incidents)


def walk_trees(
    roots: Mapping[RunId, Footprint], read_children: Callable[[set[str]], Mapping[RunId, Footprint]]
) -> dict[RunId, RunTree]:
    """Return each run with its descendants. `read_children` returns all runs of one generation's workflow ids."""
    trees = {root: {root: footprint} for root, footprint in roots.items()}
    parents = {root: [root] for root, footprint in roots.items() if footprint.children}  # each with its roots
    known = dict(roots)
    while parents:
        found = read_children({child for parent in parents for child in known[parent].children})
        above, parents = parents, {}
        for run, footprint in sorted(found.items()):
            if footprint.parent is None or footprint.phase is Phase.NONE:
                continue
            for root in above.get(footprint.parent, ()):
                if run not in trees[root]:
                    known[run] = trees[root][run] = footprint
                    parents.setdefault(run, []).append(root)
    return {**trees}


def has_own_incident(workflow: Workflow) -> bool:
    """Return whether the workflow itself has an open incident."""
    return any(incident.closed_at_ms is None for incident in workflow.header.incidents)


def is_at_risk(workflow: Workflow, step: Step) -> bool:
    """Return whether a step waits to be undone, or may have an effect while it or its workflow has an open incident.

    A call that only waits for approval has had no effect.
    """
    if step.number in workflow.outstanding and not workflow.header.observe:
        return True
    if any(each.closed_at_ms is None and each.kind != APPROVAL_INCIDENT for each in step.incidents):
        return True
    return has_remaining_effect(step) and has_own_incident(workflow)


def has_remaining_effect(step: Step) -> bool:
    """Return whether a step may have an effect of its own that no closed undo accounts for."""
    is_made = step.effect is not NO_EFFECT and call_status(step) is not ABSENT and step.origin is not Origin.EXISTED
    return is_made and (step.undo is None or step.undo.state not in CLOSED_UNDO)


def _find_fate(step: Step, contract: Contract | None, *, is_settled: bool) -> Fate:
    if is_settled and step.undo is not None and step.undo.state in (UNDONE, UNDO_NOTHING):
        return Fate.UNDONE if step.undo.state is UNDONE else Fate.NOTHING
    if step.effect is Effect.IRREVERSIBLE:
        return Fate.IRREVERSIBLE
    if contract is None or contract.undo is None or step.effect is Effect.UNCLASSIFIED:
        return Fate.NO_CONTRACT
    if not is_settled:
        return Fate.TO_UNDO
    return Fate.WINDOW_CLOSED if any(each.kind == undo_window.CLOSED for each in step.incidents) else Fate.LOST


def list_calls(tree: RunTree) -> Iterator[tuple[str, Call]]:
    """Yield the calls of a tree, each with a key that identifies it."""
    for (workflow_id, offset), footprint in tree.items():
        for call in footprint.calls:
            yield f"{call.number} {offset} {workflow_id}", call


def list_unsettled(tree: RunTree, settled: Container[str] | None = None) -> list[Call]:
    """Return the calls that no rollback has dealt with, or had dealt with when `settled` listed their keys."""
    return [call for key, call in list_calls(tree) if not (call.is_settled and (settled is None or key in settled))]


def with_undone_claims(tree: RunTree) -> RunTree:
    """Return the tree with the claims that its undone calls had. Calls of one millisecond get each other's too."""
    restored = {}
    for run, footprint in tree.items():
        claims = defaultdict[int, tuple[str, ...]](tuple)
        for each in footprint.reversals:
            claims[each.called_at_ms] += each.claims
        calls = (structs.replace(c, claims=claims[c.at_ms]) if c.fate is Fate.UNDONE else c for c in footprint.calls)
        restored[run] = structs.replace(footprint, calls=tuple(calls))
    return restored


def list_uses(tree: RunTree) -> list[Call]:
    """Return the calls whose claims count: the unsettled ones, and those that found their effect already there."""
    return [*list_unsettled(tree), *(call for footprint in tree.values() for call in footprint.found)]


def list_reversals(tree: RunTree) -> list[Reversal]:
    """Return the reversals of a tree, including the calls of children that its rollback has yet to reach."""
    is_undoing = any(root.is_rolled_back and not root.has_finished_rollback for root in islice(tree.values(), 1))
    due = (Reversal(call.at_ms, None, call.claims) for call in list_unsettled(tree) if is_undoing)
    return [*(each for footprint in tree.values() for each in footprint.reversals), *due]


def warn_of_unseen(calls: Sequence[Call]) -> str:
    """Return which undos can take back changes that no preview can show, or "" if there are none."""
    tools = ", ".join(sorted({call.tool for call in calls if call.overwrites}))
    overwrites = tools and (
        f"The undos of {tools} restore an earlier value without comparing. They also overwrite a change that was made "
        "outside amends, or after the workflow's rollback was requested. "
    )
    database = (
        "A database undo cannot see work that left no trace in its rows, such as a read, an ON CONFLICT DO NOTHING or "
        "a repeated DELETE. It subtracts a counter's difference even from a value that someone has set since."
    )
    return (overwrites + database * any(call.tables for call in calls)).strip()


def has_no_undo_left(tree: RunTree) -> bool:
    """Return whether a rollback has ended, or only awaits decisions on irreversible calls, which nothing can undo."""
    root = next(iter(tree.values()))
    is_irreversible = (call.fate is Fate.IRREVERSIBLE for call in list_unsettled(tree))
    return root.has_finished_rollback or (root.needs_operator and all(is_irreversible))


def sum_calls(calls: Iterable[Call], now_ms: int) -> tuple[ToolTotals, ...]:
    """Return the calls of one workflow by tool and fate."""
    return group_by_tool((ToolTotals(call.tool, call.fate_at(now_ms), _to_totals(call)) for call in calls), 1)


def _to_totals(call: Call) -> Totals:
    amounts = {}
    if call.amount:
        size, currency = call.amount
        amounts[currency] = size
    return Totals(1, 1, amounts, tuple(RowCounts(*each) for each in call.tables), dict.fromkeys(amounts, 1))
