"""Freezes the members of a rewind, in their order and with what each would undo. No I/O.

A preview is kept for a day. Irreversible calls, closed undo windows and tools without an undo each open an incident,
unless another undo `covers` the call. The workflow's other calls are undone as its policy allows.

The list of later workflows omits read-only calls and changes made outside amends. A workflow that you leave out counts
as a later workflow for the older ones.

The preview also warns if an undo's credentials fail their check, if its tool or lane is paused, and, with a console, if
no compensator serves the lane.
"""

from __future__ import annotations

from collections import Counter, defaultdict
from collections.abc import Collection, Iterable, Mapping, Sequence
from dataclasses import replace
from itertools import islice

from amends.console.rewind.model import (
    OTHER_ROLLBACK_ADVICE,
    OTHER_ROLLBACK_RISK,
    SKIP_TEXTS,
    UNKNOWN_OFFSET,
    LaterUse,
    Member,
    MemberStatus,
    Rewind,
    SkipCause,
    Skipped,
    is_included,
)
from amends.console.rewind.selection import Candidate, OtherRun
from amends.console.views.effects.footprint import (
    Call,
    RunTree,
    list_calls,
    list_reversals,
    list_unsettled,
    list_uses,
    sum_calls,
    warn_of_unseen,
)
from amends.console.views.effects.impact import build_impact
from amends.console.views.effects.order import LATER_MAX, LaterUses, OtherRollbacks, SharedResource, find_order
from amends.schemas.keys import digest

EXAMPLES_MAX = 10
_ROUNDS_MAX = 20
_ORDERED = (None, SkipCause.ROLLING_BACK)
"""The causes of the candidates that older ones wait for: those that are not skipped, or are already rolling back."""


def build_members(
    candidates: Sequence[Candidate],
    unknown_ids: Iterable[str],
    others: Iterable[OtherRun],
    now_ms: int,
    *,
    is_urgent: bool = False,
) -> list[Member]:
    """Return the members, each after those that it waits for.

    Args:
        others: The runs outside the selection.
        is_urgent: Keep the members for which no order is safe, and give them a `conflict`.
    """
    # A bulk rollback can select a child beside its parent. The child's calls then count only with the parent.
    below = {run for each in candidates if is_urgent and each.cause is None for run in islice(each.tree, 1, None)}
    calls = [[] if each.row.id in below else list_uses(each.tree) for each in candidates]
    order = find_order([own if each.cause in _ORDERED else [] for each, own in zip(candidates, calls, strict=True)])
    causes = [each.cause for each in candidates]
    for index in order.unsafe:
        causes[index] = causes[index] or SkipCause.INTERLEAVED

    # Compare the calls that would be undone with other workflows' calls and rollbacks.
    to_undo = [own if cause is None else [] for cause, own in zip(causes, calls, strict=True)]
    later = LaterUses[LaterUse](to_undo)
    rollbacks = OtherRollbacks(to_undo)
    for other in others:
        later.add(other.use, other.calls)
        rollbacks.add(other.use.workflow_id, other.reversals, is_awaited=False)
    for each in candidates:
        rollbacks.add(each.row.workflow_id, list_reversals(each.tree), is_awaited=each.cause in _ORDERED)
    causes = [SkipCause.OTHER_ROLLBACK if n in rollbacks.found else cause for n, cause in enumerate(causes)]

    # An urgent rollback skips no workflow for the sake of the order, so the causes found here become conflicts.
    conflicts = set[int]()
    if is_urgent:
        conflicts = {n for n, cause in enumerate(causes) if cause and not candidates[n].cause}
    causes = [None if n in conflicts else cause for n, cause in enumerate(causes)]

    # A skipped candidate keeps its effects, so an older member's undo could take them back.
    for each, cause, own in zip(candidates, causes, calls, strict=True):
        if cause not in (None, SkipCause.ROLLING_BACK, SkipCause.NO_EFFECTS):
            later.add(LaterUse(*each.row.id, "", each.row.agent), own)

    numbers = {index: number for number, index in enumerate(order.sequence)}
    members = []
    for index, number in numbers.items():
        row = candidates[index].row
        tree = candidates[index].tree
        cause = causes[index]
        outside = _name_resources(later.find(index))
        other_id = rollbacks.found.get(index)
        counted_calls = () if row.id in below else list_unsettled(tree)
        member = Member(
            number=number,
            workflow_id=row.workflow_id,
            workflow_offset=row.offset,
            status=MemberStatus.READY if cause is None else MemberStatus.SKIPPED,
            agent=row.agent,
            tenant=row.tenant,
            release=row.release,
            started_at_ms=row.started_at_ms,
            children=tuple(tree)[1:],
            impact=build_impact([sum_calls(counted_calls, now_ms)]),
            cause=cause,
            note=_explain_skip(cause, tree, other_id) if cause else "",
            conflict=_explain_conflict(other_id) if index in conflicts else "",
            later=outside,
            after=tuple(sorted(numbers[other] for other in order.after[index])),
            outside=outside,
            busy=tuple(sorted(later.find_busy(index))),
            fingerprint=take_fingerprint(tree),
            settled=tuple(key for key, call in list_calls(tree) if call.is_settled),
            is_running=is_urgent and any(each.is_running for each in tree.values()),
            is_covered=row.id in below,
            overwrites=any(call.overwrites or call.is_unchecked for call in calls[index]),
        )
        members.append(member)
    note = SKIP_TEXTS[SkipCause.UNKNOWN_ID]
    unknown = Member(0, "", UNKNOWN_OFFSET, MemberStatus.SKIPPED, cause=SkipCause.UNKNOWN_ID, note=note)
    return members + [replace(unknown, number=n, workflow_id=name) for n, name in enumerate(unknown_ids, len(members))]


def _explain_skip(cause: SkipCause, tree: RunTree, other_id: str | None) -> str:
    """Return why a member is skipped. `other_id` is the workflow whose rollback interferes, if there is one."""
    if other_id:
        return explain_rollback(other_id)
    if cause is SkipCause.PARENT_NOT_SELECTED:
        root = next(iter(tree.values()))
        if root.parent:
            advice = "Select the parent, or use `amends workflows undo`."
            return f"It is a child of {root.parent[0]}, which is not selected. {advice}"
    return SKIP_TEXTS[cause]


def _explain_conflict(other_id: str | None) -> str:
    """Return why no order is safe for a member that an urgent rollback includes anyway."""
    risk = f"The rollback of {other_id} {OTHER_ROLLBACK_RISK}" if other_id else SKIP_TEXTS[SkipCause.INTERLEAVED]
    return f"{risk} Check the records in the service."


def explain_rollback(other_id: str) -> str:
    """Return why a member is skipped because of another workflow's rollback."""
    return f"The rollback of {other_id} {OTHER_ROLLBACK_RISK} {OTHER_ROLLBACK_ADVICE}"


def warn_of_members(candidates: Iterable[Candidate], members: Iterable[Member]) -> str:
    """Return which undos can take back changes that the preview cannot show, or "" if there are none."""
    calls = [call for each in candidates if each.cause is None for call in list_uses(each.tree)]
    warnings = [warn_of_unseen(calls)]
    if any(each.busy and is_included(each) for each in members):
        warnings.append(
            f"Several of these workflows share an id, such as an account's, with {LATER_MAX} or more later workflows. "
            "Their undos run even if more workflows use that id after the preview, unless they share another resource."
        )
    return " ".join(filter(None, warnings))


def _name_resources(found: Mapping[LaterUse, SharedResource]) -> tuple[LaterUse, ...]:
    return tuple(replace(user, resource=resource.description, tool=resource.tool) for user, resource in found.items())


def take_fingerprint(tree: RunTree) -> str:
    """Return a text that changes if a rollback of the tree would undo anything else than it would now."""
    calls = sorted((key, call.tool, call.amount, call.tables) for key, call in list_calls(tree) if not call.is_settled)
    return digest(repr((sorted(tree), calls)).encode(errors="replace"))[:24]


def leave_out_members(
    members: Sequence[Member], calls: Sequence[Sequence[Call]], left_out: Collection[int], *, with_later: bool
) -> list[Member]:
    """Return the members with exactly these left out. Those count as later users of the others' resources.

    With `with_later`, also leave out each member that has a later user, including those that get one in this way.
    """
    left_out = set(left_out)
    candidates = [each for each in members if each.status is not MemberStatus.SKIPPED]
    for rounds_left in reversed(range(_ROUNDS_MAX)):
        later = LaterUses[LaterUse](calls)
        for number in left_out:
            each = members[number]
            later.add(LaterUse(each.workflow_id, each.workflow_offset, "", each.agent), calls[number])
        included = (each.number for each in candidates if each.number not in left_out)
        uses = {number: _name_resources(later.find(number)) for number in included}
        more = {number for number, found in uses.items() if found or members[number].outside}
        # The last round leaves out no more, so that `uses` describes the final choice.
        needs_another_round = with_later and more and rounds_left
        if not needs_another_round:
            break
        left_out |= more
    changed = list(members)
    for each in candidates:
        status = MemberStatus.LEFT_OUT if each.number in left_out else MemberStatus.READY
        changed[each.number] = replace(
            each, status=status, later=(*uses.get(each.number, ()), *each.outside)[:LATER_MAX]
        )
    return changed


def with_preview(rewind: Rewind, members: Sequence[Member]) -> Rewind:
    """Return the rewind with the totals of a preview that has these members."""
    included = [each for each in members if is_included(each)]
    depths = list[int]()  # for each member, the longest chain of rollbacks that ends with it
    for each in members:
        depth = max((depths[number] for number in each.after), default=0)
        if is_included(each):
            depth += 1
        depths.append(depth)
    impact = build_impact([each.impact.tools for each in included])
    return replace(
        rewind,
        count=len(included),
        children=sum(len(each.children) for each in included),
        impact=impact,
        skipped=list_skipped(members),
        with_later=sum(bool(each.later) for each in included),
        longest_chain=max(depths, default=0),
        states=dict(Counter(each.status.value for each in members)),
    )


def list_skipped(members: Iterable[Member]) -> tuple[Skipped, ...]:
    names: defaultdict[SkipCause, list[str]] = defaultdict(list)
    for each in members:
        if each.cause is not None:
            names[each.cause].append(each.workflow_id)
    causes = (cause for cause in SkipCause if cause in names)
    return tuple(
        Skipped(each, SKIP_TEXTS[each], len(names[each]), tuple(names[each][:EXAMPLES_MAX])) for each in causes
    )
