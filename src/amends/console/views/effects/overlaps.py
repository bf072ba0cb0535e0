"""Finds the calls and undos of other workflows that came between a call and its finished undo. No I/O.

Workflow A overwrites a value, and workflow B overwrites it again. If A's undo runs first, it restores the original, and
B's undo then brings back A's value.

Undos that restore without comparing give the right value only if they nest: the later call must be undone first. The
ledger times decide, so the answer does not depend on when the question is asked.
"""

from __future__ import annotations

from collections import defaultdict
from collections.abc import Container, Iterable, Iterator, Sequence
from math import inf

from amends.console.views.effects.claims import ANY_RECORD, OVERWRITES, READS, WRITES, claimed_name, role_of
from amends.console.views.effects.footprint import Call, Reversal, RunId


class Overlaps:
    """What other runs have done to some names."""

    def __init__(self, names: Container[str]) -> None:
        self._names = names
        self._uses = defaultdict[str, dict[RunId, int]](dict)  # the time of each run's first use, by claim
        self._undos = defaultdict[str, dict[tuple[RunId, int], float]](dict)  # each call's undo time, by claim

    def add(self, run: RunId, calls: Iterable[Call], reversals: Iterable[Reversal]) -> None:
        """Take a run's calls that stay in effect, oldest first, and its undos."""
        for call in calls:
            for claim in call.claims:
                if claimed_name(claim) in self._names:
                    self._uses[claim].setdefault(run, call.at_ms)
        for each in reversals:
            for claim in each.claims:
                if role_of(claim) != READS and claimed_name(claim) in self._names:
                    self._undos[claim][run, each.called_at_ms] = each.undone_at_ms or inf

    def find_users(self, own: Sequence[Reversal], watched: Container[str]) -> Iterator[RunId]:
        """Yield the runs that used the name of a `watched` claim before its undo had finished."""
        for each in own:
            for claim in each.claims:
                if claim in watched and (role_of(claim) != READS or claimed_name(claim).startswith(ANY_RECORD)):
                    for role in OVERWRITES + WRITES + READS * (role_of(claim) != READS):
                        uses = self._uses.get(role + claimed_name(claim), {})
                        yield from (run for run, at_ms in uses.items() if at_ms <= (each.undone_at_ms or inf))

    def find_rewriters(self, own: Iterable[Reversal], calls: Sequence[Call]) -> Iterator[RunId]:
        """Yield the runs that wrote the record that a call's undo compares, before that undo had finished.

        A run must have written all of the record's names, so that another record of the same account is no match.
        """
        # Calls of the same millisecond cannot be told apart, so the last of their undos counts.
        undone_at_ms = {u.called_at_ms: u.undone_at_ms for u in sorted(own, key=lambda u: u.undone_at_ms or inf)}
        for call in calls:
            if call.compared and call.at_ms in undone_at_ms:
                writers = (self._find_writers(name, undone_at_ms[call.at_ms]) for name in call.compared)
                yield from sorted(set.intersection(*writers))

    def _find_writers(self, name: str, until_ms: int | None) -> set[RunId]:
        uses = (use for role in OVERWRITES + WRITES for use in self._uses.get(role + name, {}).items())
        return {run for run, at_ms in uses if at_ms <= (until_ms or inf)}

    def find_crossed(self, own: Sequence[Reversal], runs: Container[RunId]) -> Iterator[RunId]:
        """Yield the runs, other than `runs`, whose undos do not nest with these."""
        # A workflow's first write is undone last, so it decides the value.
        first = {c: each for each in sorted(own, key=lambda each: -each.called_at_ms) for c in each.claims}
        for claim, each in first.items():
            start = each.called_at_ms
            end = each.undone_at_ms or inf
            for role in (OVERWRITES + WRITES) * (role_of(claim) == OVERWRITES):
                for (run, called), undone in self._undos.get(role + claimed_name(claim), {}).items():
                    if run not in runs and (called < start < undone <= end or start < called <= end <= undone):
                        yield run
