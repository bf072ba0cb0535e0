"""Finds the runs that a selection names in the read model, and says which of them are out of reach.

A workflow must meet every condition. A period or a list of ids is required. The agent and the release label match a
workflow that started or resumed with them. Without a period, an id means its latest run.

Children go with their parents, and count in their totals. A detached child is selected like any other workflow. A
workflow is skipped if, for example, its id is unknown, its start has expired from the ledger, or its parent is not
selected.
"""

from __future__ import annotations

from collections.abc import Iterator, Mapping, Sequence
from dataclasses import dataclass, field, replace
from itertools import batched, islice
from math import inf

from amends.console.decisions.incidents import Refused
from amends.console.decisions.planning.bulk import ExplainLanes
from amends.console.decisions.planning.dispatch import require_text
from amends.console.rewind.model import MEMBERS_MAX, LaterUse, Selection, SkipCause
from amends.console.store import Store
from amends.console.store.runs.footprints import RunReader, RunRow
from amends.console.views.effects.claims import READS
from amends.console.views.effects.footprint import Call, Reversal, RunTree, list_reversals, list_unsettled
from amends.console.views.times import format_timestamp
from amends.schemas._record import Record
from amends.schemas.inputs.id_files import SPACES
from amends.schemas.text import format_count

RUNS_MAX = 10 * MEMBERS_MAX
"""How many runs a selection may match, including children."""
EARLIER_MAX = 1_000
SCANNED_MAX = 100_000
"""How many other runs are compared with the members in full. Beyond that, only declared resources are compared."""
_NAME_LENGTH_MAX = 1_000
_UNKNOWN_TIME_MS = 1  # the earliest `Retention.complete_since_ms` that still says that records have been deleted
_READ_AT_ONCE = 2_000
_TOO_MANY = f"more than {MEMBERS_MAX:,} workflows match: shorten the period, and rewind its newest part first"


class Candidate(Record):
    """A run that the selection names, with its descendants."""

    row: RunRow
    tree: RunTree
    cause: SkipCause | None


class OtherRun(Record):
    """A run that is compared with the members."""

    use: LaterUse
    calls: Sequence[Call]
    reversals: Sequence[Reversal]


@dataclass(frozen=True, slots=True)
class Retention:
    """Where the ledger begins."""

    oldest: Mapping[int, int] = field(default_factory=dict)  # offsets by partition
    complete_since_ms: int = 0  # Records from before this time may have been deleted. 0: none has been.

    def has(self, row: RunRow) -> bool:
        return row.offset >= self.oldest.get(row.partition, 0)


def read_retention(store: Store, *, with_time: bool = True) -> Retention:
    """Ask Kafka where each partition of the ledger begins. Raises KafkaFault."""
    source = store.ledger
    if source is None:
        return Retention()
    with store.reading_runs() as runs:
        ends = runs.ledger_ends()
    oldest = {partition: source.oldest(partition) for partition in ends}
    truncated = {partition: offset for partition, offset in oldest.items() if offset}
    if not with_time or not truncated:
        return Retention(oldest)
    # An emptied partition has no record to read. It has lost only what is older than the retention, like the others.
    times = [source.read(p, [offset])[0].appended_at_ms for p, offset in truncated.items() if offset < ends[p]]
    known = [at_ms for at_ms in times if at_ms is not None]
    return Retention(oldest, max(known, default=store.freshness().as_of_ms or _UNKNOWN_TIME_MS))


def read_ends(runs: RunReader) -> dict[str, int]:
    """Return `Rewind.read_to`."""
    return {str(partition): offset for partition, offset in runs.ledger_ends().items()}


def require_valid(selection: Selection) -> None:
    """Raise Refused unless the selection is bounded and can match something."""
    terms = _list_terms(selection)
    require_text(**terms)
    if blank := [name for name, value in terms.items() if not value.strip(SPACES)]:
        raise Refused(f"the {blank[0]} is empty: name one, or leave the condition out")
    if selection.since_ms is None and not selection.ids:
        raise Refused("a rewind needs the start of a period, or a list of workflow ids")
    if selection.before_ms is not None and selection.before_ms <= (selection.since_ms or 0):
        raise Refused("the period ends before it begins")
    if len(selection.ids) > MEMBERS_MAX:
        raise Refused(
            f"{len(selection.ids):,} ids are more than {MEMBERS_MAX:,}: split them, and begin with the newest"
        )
    for text in (*selection.ids, *terms.values()):
        if "\0" in text or len(text) > _NAME_LENGTH_MAX:
            raise Refused(f"{text[:100]!r} is too long for an id or a name, or contains a null character")
        require_text(id=text)


def _list_terms(selection: Selection) -> dict[str, str]:
    """Return the conditions by kind. The one that is likely to match the fewest runs is first."""
    given = {"release": selection.release, "tenant": selection.tenant, "agent": selection.agent, "tool": selection.tool}
    return {kind: value for kind, value in given.items() if value is not None}


def find_candidates(runs: RunReader, selection: Selection, retention: Retention) -> tuple[list[Candidate], list[str]]:
    """Return the runs that are not descendants of one another, oldest first, and the unknown ids. Raises Refused."""
    causes = _match_ids(runs, selection) if selection.ids else _match_period(runs, selection)
    known = {row.workflow_id for row in causes}
    trees = runs.trees(runs.footprints([row.id for row in causes]))
    # A child goes with a selected ancestor. One that is only listed to say why it is not selected takes no child.
    below = {run for row, cause in causes.items() if cause is None for run in islice(trees.get(row.id, ()), 1, None)}
    rows = {row.id: row for row in runs.by_ids(name for f in trees.values() for name, _ in islice(f, 1, None))}
    found = []
    for row, cause in sorted(causes.items(), key=lambda item: item[0].sort):
        tree = trees.get(row.id, {})
        if row.id in below:
            continue
        if cause is SkipCause.STARTED_EARLIER and not _has_called_since(tree, row, selection):
            continue
        is_whole = all(retention.has(rows.get(run, row)) for run in tree)
        if row.started_at_ms < retention.complete_since_ms:  # a missing child may have expired, or never started
            is_whole &= {child for each in tree.values() for child in each.children} <= {name for name, _ in tree}
        found.append(Candidate(row, tree, _find_cause(tree, cause, is_whole=is_whole)))
    if sum(each.cause is None for each in found) > MEMBERS_MAX:
        raise Refused(_TOO_MANY)
    return found, [name for name in dict.fromkeys(selection.ids) if name not in known]


def _match_period(runs: RunReader, selection: Selection) -> dict[RunRow, SkipCause | None]:
    terms = _list_terms(selection)
    since_ms = selection.since_ms or 0
    rows = runs.select(terms, since_ms, selection.before_ms, RUNS_MAX + 1)
    if len(rows) > RUNS_MAX:
        raise Refused(_TOO_MANY)
    # An operator would expect the workflows that reach into the period, so the preview lists them as skipped.
    earlier = runs.select(terms, 0, since_ms, EARLIER_MAX, changed_since_ms=since_ms)
    return {**dict.fromkeys(rows), **dict.fromkeys(earlier, SkipCause.STARTED_EARLIER)}


def _match_ids(runs: RunReader, selection: Selection) -> dict[RunRow, SkipCause | None]:
    terms = _list_terms(selection)
    since_ms = selection.since_ms
    before_ms = selection.before_ms
    causes = dict[RunRow, SkipCause | None]()
    matched = set[str]()
    latest = dict[str, RunRow]()
    for row in sorted(runs.by_ids(selection.ids), key=lambda row: row.sort, reverse=True):
        latest.setdefault(row.workflow_id, row)
        is_within = (since_ms or 0) <= row.started_at_ms and (before_ms is None or row.started_at_ms < before_ms)
        if is_within and runs.has_terms(row, terms):
            is_superseded = since_ms is None and row.workflow_id in matched  # the newest run comes first
            causes[row] = SkipCause.EARLIER_RUN if is_superseded else None
            matched.add(row.workflow_id)
    return causes | {row: SkipCause.NOT_MATCHED for name, row in latest.items() if name not in matched}


def _has_called_since(tree: RunTree, row: RunRow, selection: Selection) -> bool:
    since_ms = selection.since_ms or 0
    before_ms = selection.before_ms or inf
    return row.id in tree and any(since_ms <= call.at_ms < before_ms for call in list_unsettled(tree))


def _find_cause(tree: RunTree, unselected: SkipCause | None, *, is_whole: bool) -> SkipCause | None:
    if not tree:
        return unselected or SkipCause.EXPIRED
    root = next(iter(tree.values()))
    if root.is_rolled_back:
        return SkipCause.ROLLED_BACK if root.has_finished_rollback else SkipCause.ROLLING_BACK
    checks = (
        (root.parent is not None, SkipCause.PARENT_NOT_SELECTED),
        (root.is_observed, SkipCause.OBSERVED),
        (any(each.is_running for each in tree.values()), SkipCause.RUNNING),
        (not is_whole, SkipCause.EXPIRED),
        (not list_unsettled(tree), SkipCause.NO_EFFECTS),
    )
    return unselected or next((cause for applies, cause in checks if applies), None)


def list_lanes(tree: RunTree) -> set[str]:
    """Return the lanes that a run's rollback can affect. "" stands for a lane that is not known."""
    known = {workflow_id for workflow_id, _ in tree}
    lanes = set[str]()
    for run in tree.values():
        lanes.update(call.lane for call in run.calls)
        if run.is_running or not known.issuperset(run.children):  # it may have calls in any lane
            lanes.add("")
    return lanes or {""}


def skip_other_lanes(candidates: Sequence[Candidate], explain_lanes: ExplainLanes) -> list[Candidate]:
    """Return the candidates, with those skipped that the operator may not roll back."""
    return [
        replace(each, cause=SkipCause.OTHER_LANE) if not each.cause and explain_lanes(list_lanes(each.tree)) else each
        for each in candidates
    ]


def scan_others(
    runs: RunReader, candidates: Sequence[Candidate], notices: list[str], limit: int | None = None
) -> Iterator[OtherRun]:
    """Yield the other runs that may have made or undone a call after a member's. Note what is not covered."""
    calls = [call for each in candidates if each.cause is None for call in list_unsettled(each.tree)]
    if not calls:
        return
    since_ms = min(call.at_ms for call in calls)
    own = {run for each in candidates for run in each.tree}
    limit = limit or SCANNED_MAX
    rows = runs.select({}, 0, None, limit + len(own), changed_since_ms=since_ms)
    if len(rows) == limit + len(own):
        notices.append(
            f"Too many other workflows have run since then to compare them all. Those that started before "
            f"{format_timestamp(rows[-1].started_at_ms)} UTC were compared only by the `resources` of their tools."
        )
        # A claim is one character for its role, followed by the resource's name.
        names = {claim[1:] for call in calls for claim in call.claims if claim[0] != READS}
        older = (row for row, at_ms in runs.by_touches(names) if at_ms >= since_ms and row.sort < rows[-1].sort)
        rows = [*rows, *set(islice((row for row in older if row.id not in own), limit))]
    rows += runs.open_and_quiet(since_ms, limit)  # Their undos may be waiting, as in a paused lane.
    yield from read_calls(runs, [row for row in rows if row.id not in own])


def read_calls(runs: RunReader, rows: Sequence[RunRow]) -> Iterator[OtherRun]:
    """Yield each run with its calls, reading only a few at a time."""
    for batch in batched(rows, _READ_AT_ONCE, strict=False):
        some = {row.id: row for row in batch}
        for run, footprint in runs.footprints(some).items():
            is_undoing = footprint.is_rolled_back and not footprint.has_finished_rollback
            reversals = list_reversals(runs.trees({run: footprint})[run]) if is_undoing else footprint.reversals
            yield OtherRun(LaterUse(*run, "", some[run].agent), footprint.calls + footprint.found, reversals)


def list_notices(selection: Selection, retention: Retention, unreadable: int) -> list[str]:
    """Return the limits of a selection's reach that concern no known workflow."""
    notices = []
    if selection.since_ms is not None and max(selection.since_ms, 0) < retention.complete_since_ms:
        notices.append(
            f"The ledger is complete only from {format_timestamp(retention.complete_since_ms)} UTC. Workflows of the "
            "period that Kafka has already deleted are not listed, and cannot be rewound."
        )
    if unreadable:
        notices.append(f"{format_count(unreadable, 'record')} could not be read, so workflows or calls may be missing.")
    return notices
