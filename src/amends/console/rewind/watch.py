"""Watches the resources of a rewind's members for uses and rollbacks that their undos would not notice.

A rewind checks each workflow's resources twice. Before it requests the rollback, a finding keeps the workflow from
being rolled back. A request cannot be taken back, so a finding at the end of the rollback asks an operator to check the
result.

- A workflow that has made calls since the preview is skipped. So is one whose resources another workflow has used since
  then, unless its undo compares or commutes. An id that many workflows share, such as an account's, does not count if
  the preview has warned of it. A double click or an overlapping rewind undoes nothing twice.
- A workflow whose undo restores without comparing is skipped if an older writer of its record has been undone since it
  wrote, or if another writer is still being undone. Two rewinds that share such a record cannot run at once: the second
  does not start, and says so.
- If another workflow or rollback uses the resource after an undo that does not compare was requested, or is a later
  workflow in the preview, the report says "Needs a check" and names it. A change made outside amends is overwritten
  unnoticed, so the preview names the tools that restore a value in this way.
- An undo that compares cannot notice a write of the same value. If it runs although another workflow has written its
  record since the call, the report says "Needs a check" too. A PostgreSQL undo finds most such writes itself, even from
  before the preview or outside workflows. For the others, the report says "Needs a check" and names the rows.
"""

from __future__ import annotations

from collections.abc import Sequence
from dataclasses import replace

from msgspec import structs

from amends.console.rewind import progress
from amends.console.rewind.model import LaterUse, Member, MemberStatus, Rewind, list_runs, root_run
from amends.console.rewind.preview import explain_rollback
from amends.console.rewind.records import with_record_names
from amends.console.rewind.selection import read_calls
from amends.console.store import Store
from amends.console.views.effects.footprint import (
    Call,
    Reversal,
    RunTree,
    list_calls,
    list_unsettled,
    with_undone_claims,
)
from amends.console.views.effects.impact import Fate
from amends.console.views.effects.order import LaterUses, OtherRollbacks
from amends.console.views.effects.overlaps import Overlaps

_UPDATES_MAX = 5


class UseWatch:
    """Finds the uses and rollbacks of the members' resources since the preview. Not thread-safe."""

    def __init__(self, store: Store, rewind: Rewind, members: Sequence[Member]) -> None:
        self._store = store
        self._since_ms = rewind.created_at_ms
        self._read_to = {int(partition): offset for partition, offset in rewind.read_to.items()}
        kept = (MemberStatus.SKIPPED, MemberStatus.LEFT_OUT)
        self._own = {run: each.number for each in members if each.status not in kept for run in list_runs(each)}
        unfinished = (each for each in members if each.status in (MemberStatus.READY, *progress.IN_PROGRESS))
        with store.reading_runs() as runs:
            trees = runs.trees(runs.footprints([root_run(each) for each in unfinished]))
        calls = [list_unsettled(with_undone_claims(trees.get(root_run(m), {})), m.settled) for m in members]
        watched = [_list_watched(own, each) for own, each in zip(calls, members, strict=True)]
        compared = {name for own in calls for call in own for name in call.compared}
        self.is_needed = any(watched) or bool(compared)
        self._later = LaterUses[LaterUse](watched)
        self._rollbacks = OtherRollbacks(calls)
        self._claims = [{claim for call in own for claim in call.claims} for own in watched]
        # A claim is one character for its role, followed by the resource's name.
        self._names = {claim[1:] for claims in self._claims for claim in claims} | compared
        self._overlaps = Overlaps(self._names)
        self._awaited = {*self._own, *(run for m in members if progress.is_followed(m) for run in list_runs(m))}

    def catch_up(self) -> None:
        """Take what the read model has received since the last call."""
        if not self.is_needed:
            return
        with self._store.reading_runs() as runs:
            rows = runs.changed_after(self._read_to)
            if not self._rollbacks.is_needed:  # the members matter only for their rollbacks
                rows = [row for row in rows if row.id not in self._own]
            for other in read_calls(runs, rows):
                run = other.use.workflow_id, other.use.workflow_offset
                self._rollbacks.add(run[0], other.reversals, is_awaited=run in self._awaited, owner=self._own.get(run))
                new = [] if run in self._own else [call for call in other.calls if call.at_ms >= self._since_ms]
                self._later.add(other.use, new)
                self._overlaps.add(run, sorted(new, key=lambda call: call.at_ms), other.reversals)
            self._read_to = runs.ledger_ends()

    def skip_if_unsafe(self, member: Member) -> Member | None:
        """Return the member as skipped if its rollback must not be requested."""
        if other_id := self._rollbacks.found.get(member.number):
            return replace(progress.skip_changed(member, ""), note=explain_rollback(other_id))
        for user in self._later.find(member.number):
            why = f"Its undo could take back what the workflow {user.workflow_id} has used since the preview."
            return progress.skip_changed(member, why)
        return None

    def explain_conflict(self, member: Member, tree: RunTree) -> str:
        """Return why the finished undos of a member may have left a wrong result, or "" if nothing interfered."""
        undos = [each for footprint in tree.values() for each in footprint.reversals]
        undos = [each for each in undos if each.undone_at_ms is None or each.undone_at_ms >= self._since_ms]
        # A rollback that began while this rewind's was running may have raced it, whatever the order of their ends.
        racing = None if member.is_elsewhere else self._rollbacks.found.get(member.number)
        crossed = (name for name, _ in self._overlaps.find_crossed(undos, tree))
        if other_id := next(crossed, racing):
            return (
                f"The rollback of {other_id} changed the same record out of order, so the record may now "
                "have a wrong value. Check it in the service."
            )
        users = self._overlaps.find_users(undos, self._claims[member.number])
        user = next(users, None) if self._later.find(member.number) else None
        if user:
            return (
                f"Since the preview, {user[0]} used the same resource before the undo, which may have taken back "
                "that work. Check the resource in the service."
            )
        undone = [call for _, call in list_calls(tree) if call.fate is Fate.UNDONE]
        if writer := next(self._overlaps.find_rewriters(undos, undone), None):
            return (
                f"Since the preview, {writer[0]} wrote the same record before the undo. If it wrote the same value, "
                "the undo has taken that back. Check the record in the service."
            )
        if previewed := self._explain_previewed(member, undos, undone):
            return previewed
        updates = [f"{call.later_update}." for call in list_unsettled(tree, member.settled) if call.later_update]
        return " ".join([*updates[:_UPDATES_MAX], "Check the rows."]) if updates else ""

    def _explain_previewed(self, member: Member, undos: Sequence[Reversal], undone: Sequence[Call]) -> str:
        """Apply the same checks to the later workflows that the preview has named."""
        if not (member.later and undos):
            return ""
        since_ms = min(each.called_at_ms for each in undos)
        later = Overlaps(self._names)
        with self._store.reading_runs() as runs:
            for run, found in runs.footprints([(use.workflow_id, use.workflow_offset) for use in member.later]).items():
                later.add(run, [call for call in found.calls + found.found if call.at_ms >= since_ms], ())
        users = {*later.find_users(undos, self._claims[member.number]), *later.find_rewriters(undos, undone)}
        named = with_record_names(self._store, member).later if users else ()
        for use in named:
            if (use.workflow_id, use.workflow_offset) in users:
                return (
                    f"The later workflow {use.workflow_id} also used {use.resource}, and the undo may have taken back "
                    "its work. Check that in the service."
                )
        return ""


def _list_watched(calls: Sequence[Call], member: Member) -> list[Call]:
    """Return the calls with the claims for which a new user matters. See `LaterUses.find_busy` for the exception."""
    return [
        structs.replace(call, claims=tuple(c for c in call.claims if call.overwrites or c[1:] not in member.busy))
        for call in calls
        if call.overwrites or call.is_unchecked
    ]
