"""A rewind's selection, preview, progress and report, as plain data that converts to and from JSON.

Amounts are decimal strings by currency. They include child workflows, and count each call once.
"""

from __future__ import annotations

from dataclasses import dataclass, field
from enum import StrEnum

from amends.console.decisions.model import BulkFilter, Position
from amends.console.views.effects.impact import CANNOT_UNDO as CANNOT_UNDO
from amends.console.views.effects.impact import FATE_TEXTS as FATE_TEXTS
from amends.console.views.effects.impact import GONE as GONE
from amends.console.views.effects.impact import Fate as Fate
from amends.console.views.effects.impact import Impact as Impact
from amends.console.views.effects.impact import ToolTotals as ToolTotals
from amends.console.views.effects.impact import Totals as Totals
from amends.schemas._record import Record
from amends.schemas.facts import WorkflowEvent

MEMBERS_MAX = 20_000
UNKNOWN_OFFSET = -1
"""The `workflow_offset` of a member whose id no workflow has."""
ELSEWHERE = "Its rollback was requested outside this rewind."


@dataclass(frozen=True, slots=True)
class Selection:
    """The workflows that meet all the given conditions. It needs `since_ms` or `ids`."""

    agent: str | None = None  # started or resumed the workflow
    tenant: str | None = None
    tool: str | None = None  # The workflow called it. All its calls are undone, not only those of this tool.
    release: str | None = None
    since_ms: int | None = None  # started at or after this time
    before_ms: int | None = None  # started before this time
    ids: tuple[str, ...] = ()  # whole workflow ids


class MemberStatus(StrEnum):
    """How far a rewind has got with one workflow and its children."""

    READY = "ready"  # Its rollback has not been requested. It may be waiting for newer workflows.
    LEFT_OUT = "left-out"  # by an operator
    SKIPPED = "skipped"  # It is out of reach, or has changed since the preview. See `cause`.
    ROLLING_BACK = "rolling-back"
    STUCK = "stuck"  # Its rollback needs an operator. The rewind goes on by itself afterwards.
    UNDONE = "undone"
    PARTLY_UNDONE = "partly-undone"  # Its rollback has ended, and some effects remain.
    NEEDS_CHECK = "needs-check"  # Its rollback has ended, but another writer has interfered. See `conflict`.


ENDED = (MemberStatus.UNDONE, MemberStatus.PARTLY_UNDONE, MemberStatus.NEEDS_CHECK)


class SkipCause(StrEnum):
    """Why a workflow that matches the selection is not rolled back."""

    UNKNOWN_ID = "unknown-id"
    NOT_MATCHED = "not-matched"
    EARLIER_RUN = "earlier-run"
    STARTED_EARLIER = "started-earlier"
    EXPIRED = "expired"
    RUNNING = "running"
    ROLLING_BACK = "rolling-back"
    ROLLED_BACK = "rolled-back"
    PARENT_NOT_SELECTED = "parent-not-selected"
    OBSERVED = "observed"
    NO_EFFECTS = "no-effects"
    INTERLEAVED = "interleaved"
    OTHER_ROLLBACK = "other-rollback"
    CHANGED = "changed"
    OTHER_LANE = "other-lane"


OTHER_ROLLBACK_RISK = "changes a record that it overwrote, so its undo could restore a wrong value."
OTHER_ROLLBACK_ADVICE = (
    "If the other workflow is newer, preview again after its rollback. Otherwise use `amends workflows undo`, and then "
    "correct the record."
)
SKIP_TEXTS = {
    SkipCause.UNKNOWN_ID: "No workflow has this id. It is misspelt, or older than the ledger's retention.",
    SkipCause.NOT_MATCHED: "Its id is listed, but it does not meet the other conditions.",
    SkipCause.EARLIER_RUN: "Its id was used again, and an id selects only its latest run. Add a period to select it.",
    SkipCause.STARTED_EARLIER: "It made calls during the period, but started before it. Begin the period earlier.",
    SkipCause.EXPIRED: "Its start, or a child's, is older than the ledger's retention, so it cannot be replayed.",
    SkipCause.RUNNING: "It, or a child, is still running. Stop it with `amends contain`, or wait until it ends.",
    SkipCause.ROLLING_BACK: "It is already being rolled back.",
    SkipCause.ROLLED_BACK: "It has already been rolled back.",
    SkipCause.PARENT_NOT_SELECTED: "It is a child, which goes with its parent, and the parent is not selected.",
    SkipCause.OBSERVED: "It ran in observe mode, in which amends undoes nothing.",
    SkipCause.NO_EFFECTS: "None of its calls has an effect to undo.",
    SkipCause.INTERLEAVED: "It and another workflow overwrote records in turns, so neither order restores them all.",
    SkipCause.OTHER_ROLLBACK: f"Another rollback {OTHER_ROLLBACK_RISK} {OTHER_ROLLBACK_ADVICE}",
    SkipCause.CHANGED: "It, or a newer workflow that it waits for, has changed since the preview. Preview it again.",
    SkipCause.OTHER_LANE: "It is running or has calls outside the lanes of the operator who made this preview.",
}


class LaterUse(Record):
    """A workflow that is not rolled back, and that used a resource after a member did."""

    workflow_id: str
    workflow_offset: int
    resource: str  # such as "table orders", or the tool that named it, because the ledger has only digests of keys
    agent: str = ""
    tool: str = ""  # the tool that named the resource, unless that is a table or a row


@dataclass(frozen=True, slots=True)
class Receipt:
    """What is needed to reconcile a call with its service's own records."""

    tool: str
    fate: Fate
    currency: str
    external_ids: tuple[str, ...]
    is_manual: bool  # An operator has marked it as undone.


@dataclass(frozen=True, slots=True)
class Member:
    """A workflow run with its children, as the preview showed it, and what has become of it."""

    number: int  # Its position in the rewind. Newer workflows come first.
    workflow_id: str
    workflow_offset: int  # -1 for an unknown id
    status: MemberStatus
    agent: str = ""
    tenant: str = ""
    release: str = ""
    started_at_ms: int = 0
    children: tuple[tuple[str, int], ...] = ()  # the ids and offsets of all its descendants
    impact: Impact = field(default_factory=Impact)
    results: tuple[ToolTotals, ...] = ()  # the same calls by their present fate, once its rollback has been requested
    cause: SkipCause | None = None
    note: str = ""  # Why it is skipped, waits or is stuck, in complete sentences.
    incidents: tuple[str, ...] = ()  # the ids of some open incidents, if it is stuck
    later: tuple[LaterUse, ...] = ()  # A few of them. Its undo may fail, or may take back what they did.
    after: tuple[int, ...] = ()  # the members whose rollbacks must finish first
    outside: tuple[LaterUse, ...] = ()  # the part of `later` that does not match the selection
    busy: tuple[str, ...] = ()  # the ids that it shares with other members and with steady later traffic
    fingerprint: str = ""  # of the calls that the preview showed
    settled: tuple[str, ...] = ()  # the calls that an earlier rollback had dealt with, which count in no total
    is_written: bool = False  # The ledger is known to have a request to roll it back.
    is_cleared: bool = False  # No undo of it is outstanding, so older members need not wait for it.
    conflict: str = ""  # why its undos may have left a wrong result
    residues: tuple[tuple[str, str], ...] = ()  # tools, and what their undos have left behind
    has_recount: bool = False  # An undo has subtracted from a counter that another writer had written.
    is_elsewhere: bool = False  # Its rollback was requested outside this rewind.
    is_running: bool = False  # Only a bulk rollback has such a member, which it rolls back without waiting.
    is_covered: bool = False  # It counts in other totals: those of its running parent, or of another rewind.
    overwrites: bool = False  # An undo of it neither compares nor commutes, so it never runs out of order.
    written: tuple[Position, ...] = ()  # in a bulk rollback: where its request is in the ledger
    request: WorkflowEvent | None = None  # the event at that position, without the reason
    receipts: tuple[Receipt, ...] = ()  # of its calls that have an external id or were marked as undone


class Skipped(Record):
    """The members that are skipped for one cause."""

    cause: SkipCause
    text: str
    count: int
    examples: tuple[str, ...]  # the first few workflow ids


class RewindStatus(StrEnum):
    """The stage of a rewind."""

    PREVIEW = "preview"  # Nothing has been written.
    NEEDS_SECOND = "needs-second"  # One operator has started it. Nothing is written until another does the same.
    RUNNING = "running"
    PAUSED = "paused"  # by an operator, or after a trial. Rollbacks that have begun go on.
    STOPPED = "stopped"  # Like paused, but it cannot be continued.
    FINISHED = "finished"


@dataclass(frozen=True, slots=True)
class Rewind:
    """A rewind without its members: first a preview, then its progress, and finally its report."""

    id: str
    selection: Selection  # without `ids`, which can be many
    created_by: str
    created_at_ms: int
    ids_count: int = 0
    version: int = 1  # Rises when workflows are left out or put back. Starting names the version that was seen.
    status: RewindStatus = RewindStatus.PREVIEW
    message: str = ""  # what is happening, or what to do next, in complete sentences

    count: int = 0  # the members that the preview neither left out nor skipped
    children: int = 0  # their descendants
    impact: Impact = field(default_factory=Impact)  # of those members
    skipped: tuple[Skipped, ...] = ()
    notices: tuple[str, ...] = ()  # other limits of its reach, such as the ledger's retention
    warning: str = ""  # says which undos can take back changes that the preview cannot show
    lanes: tuple[tuple[str, str], ...] = ()  # each lane with a tool whose undos run on it
    obstacles: tuple[str, ...] = ()  # why undos would fail or wait if it started now; empty once it has started
    with_later: int = 0  # the members that have `later` uses
    longest_chain: int = 0  # the most members that must be rolled back one after the other
    second_person: str = ""  # why it needs two people, or "" if it does not
    read_to: dict[str, int] = field(default_factory=dict)  # where the preview ends in each ledger partition

    started_by: str = ""
    started_at_ms: int = 0
    confirmed_by: str = ""  # the second person
    reason: str = ""
    limit: int | None = None  # It pauses after the rollbacks of this many members. None: it runs to the end.
    changed_by: str = ""  # the operator who last paused, continued or stopped it
    pause_reason: str = ""  # if it has paused by itself
    ended_at_ms: int = 0

    states: dict[str, int] = field(default_factory=dict)  # the number of members with each `MemberStatus`
    blocked: int = 0  # the ready members that wait for a stuck one
    is_idle: bool = True  # Nothing more happens until an operator acts. A client can stop polling.
    results: tuple[ToolTotals, ...] = ()  # the calls of `impact` by their present fate
    begun: Totals = field(default_factory=Totals)  # `impact.to_undo` of the members whose rollbacks have begun
    undone: Totals = field(default_factory=Totals)
    remaining: Totals = field(default_factory=Totals)  # the calls of `impact` whose effects are still in place
    recounted: int = 0  # the members with `has_recount`
    filter: BulkFilter | None = None  # It is a bulk rollback with this selection, and so is urgent.
    counted: Totals | None = None  # what counts against the limits for one person, if that is not `impact.to_undo`
    problem: str = ""  # why its requests cannot be written at the moment
    accepts_irreversible: bool = False  # Its irreversible calls are recorded as accepted losses, and open no incident.
    is_interrupted: bool = False  # It was lost with the database. It has no members, and `begun` is its only total.


class MemberQuery(Record):
    """Selects members of a rewind. A field left at its default matches everything."""

    status: MemberStatus | None = None
    cause: SkipCause | None = None
    with_later: bool = False
    cannot_undo: bool = False  # It has a call that cannot be undone.
    text: str = ""  # the start of the workflow id


def root_run(member: Member) -> tuple[str, int]:
    """Return the id and offset of a member's own run."""
    return member.workflow_id, member.workflow_offset


def list_runs(member: Member) -> tuple[tuple[str, int], ...]:
    """Return the id and offset of a member's run, and then those of its descendants."""
    return (member.workflow_id, member.workflow_offset), *member.children


def is_included(member: Member) -> bool:
    """Return whether the preview counts a member."""
    if member.status is MemberStatus.SKIPPED:
        # This cause arises only after the start, so the totals that the operator approved include the member.
        return member.cause is SkipCause.CHANGED
    return member.status is not MemberStatus.LEFT_OUT
