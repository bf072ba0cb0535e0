"""The flows that link a child workflow to its parent. No I/O.

    parent:  AwaitStatus -> ParentReference
    child:   (Follow) -> ReadClock -> WriteEvent(CHILD_STARTED, parent's key) -> ReadClock -> WriteEvent(STARTED)

The child's STARTED is sent within half the parent's lease of CHILD_STARTED, or not at all, because a processor that
finds no STARTED tells the parent that there is nothing to undo. The child does not need the parent's status for this. A
parent that has begun a rollback in the meantime requests the child's rollback regardless, and the child learns of it
before its first effect.

Before a child reports success, it writes its start offset under the parent's key. A resumed parent reads that and
matches the finished child as it would match a call: nothing is announced, and the new STARTED names the existing run,
however long ago that ended.
"""

from __future__ import annotations

import re
from collections.abc import Generator, Iterable
from typing import Any, Self

from amends.producers.flows.intent import ScopeConfig
from amends.producers.model import error_messages
from amends.producers.model.effects import (
    Acknowledged,
    AwaitStatus,
    Effect,
    Instant,
    ReadClock,
    ReadHistory,
    StatusView,
    Write,
    WriteEvent,
)
from amends.producers.model.ledger import filter_by_run
from amends.producers.model.savepoints import LedgerPosition, is_rolled_back
from amends.schemas._record import Record, replace
from amends.schemas.attributes.children import CHILD_NOT_STARTED, CHILD_OFFSET, CHILD_STARTED_OFFSET, QUEUED_BY
from amends.schemas.commands import EndedEpoch, Phase
from amends.schemas.facts import UNKNOWN_OFFSET, LedgerEvent, WorkflowEvent, WorkflowStatus
from amends.schemas.rules.parent_child import int_attribute

_NAME = "amends-parent"
_ENDED = "amends-ended-parent"
_HAS_DESTROYED = "+destroyed"
_HEX = re.compile(r"([0-9a-f]{2}){1,1024}")

STOPPED_LEASE_MS = 24 * 3_600_000
"""How long a stopped child, after its scope ends, waits for its parent's rollback request before it fails itself."""


class ParentReference(Record):
    """Identifies a workflow run so that any process can start children of it."""

    workflow_id: str
    workflow_offset: int
    epoch: int
    lease_ms: int
    finished: tuple[int, ...] = ()  # first and last offset of the events in which children of earlier scopes finished
    has_ended: bool = False  # it has reported success, so finished children can be matched but no new ones start
    tenant: str = ""
    destroyed_by: str = ""  # a call that has destroyed data for good. The text form says only that there is one.
    release: str = ""
    undo_for_ms: int = 0
    step_id: str = ""  # the call with which its children are undone (`QUEUED_BY`)

    def __str__(self) -> str:
        name = "+".join([_ENDED if self.has_ended else _NAME, *map(str, self.finished)])
        if self.destroyed_by:
            name += _HAS_DESTROYED
        if self.tenant:
            name += f"@{self.tenant.encode().hex()}"
        if self.release:
            name += f"~{self.release.encode().hex()}"
        if self.undo_for_ms:
            name += f"!{self.undo_for_ms}"
        if self.step_id:
            name += f"#{self.step_id.encode().hex()}"
        return f"{name}:{self.workflow_offset}:{self.epoch}:{self.lease_ms}:{self.workflow_id}"

    def may_be_parent_of(self, child: StatusView) -> bool:
        """Return whether a workflow's status is consistent with its being a child of this workflow."""
        recorded = (child.parent_id, child.parent_offset)
        return child.parent_id is None or recorded == (self.workflow_id, self.workflow_offset)

    @classmethod
    def read(cls, text: str) -> Self:
        """Parse the output of `str(reference)`. Raises `ValueError` for any other text."""
        head, *numbers = text.split(":", 4)
        head, sharp, step_id = head.partition("#")
        head, _, undo_for = head.partition("!")
        head, tilde, release = head.partition("~")
        head, at, tenant = head.partition("@")
        name, *finished = head.removesuffix(_HAS_DESTROYED).split("+")
        workflow_id = numbers.pop() if len(numbers) == 4 else ""
        are_numbers = all(n.isascii() and n.isdigit() for n in (*numbers, *finished, undo_for or "0"))
        is_well_formed = are_numbers and all(
            _HEX.fullmatch(label) for has, label in ((at, tenant), (tilde, release), (sharp, step_id)) if has
        )
        if name not in (_NAME, _ENDED) or not workflow_id or not is_well_formed or len(finished) not in (0, 2):
            raise ValueError(
                f"parent={text!r} is not a workflow reference; pass the result of `wf.reference()` unchanged"
            )
        offset, epoch, lease_ms = (int(number) for number in numbers)
        tenant, release, step_id = (bytes.fromhex(it).decode(errors="replace") for it in (tenant, release, step_id))
        deletion = f"an earlier call of its parent {workflow_id}" if head.endswith(_HAS_DESTROYED) else ""
        offsets = tuple(map(int, finished))
        return cls(
            workflow_id,
            offset,
            epoch,
            lease_ms,
            offsets,
            name == _ENDED,
            tenant,
            deletion,
            release,
            int(undo_for or 0),
            step_id,
        )


class Announced(Record):
    """A child whose CHILD_STARTED has been written under its parent's key."""

    parent: ParentReference
    offset: int
    at_ms: int  # the broker's append time
    begin_by_ms: int  # deadline for sending the child's STARTED (`Instant.elapsed_ms`)


class KnownChildren:
    """What a parent's events say about its children. Not thread-safe: the caller holds the scope's lock."""

    def __init__(self) -> None:
        self.announced: list[LedgerPosition] = []
        self._began: dict[str, int] = {}  # child id -> start offset of its last run that reported success
        self._undone: dict[str, int] = {}  # child id -> start offset of the last such run rolled back for the parent
        self._answered: set[int] = set()  # announcements already answered; a duplicate answer may follow the next run
        self._offsets: dict[str, list[int]] = {}  # child id -> offsets of the events above

    def remember(self, history: Iterable[tuple[int, LedgerEvent]]) -> None:
        """Apply the parent's events, in ledger order."""
        for offset, event in history:
            if not isinstance(event, WorkflowEvent) or not (id := event.child_workflow_id) or event.detached:
                continue
            if event.status is WorkflowStatus.CHILD_STARTED:
                self.announced.append(LedgerPosition(event.epoch, offset))
                continue
            self._offsets.setdefault(id, []).append(offset)
            self._began[id] = max(int_attribute(event, CHILD_OFFSET), self._began.get(id, UNKNOWN_OFFSET))
            announced = int_attribute(event, CHILD_STARTED_OFFSET)
            if (
                event.closed_as in error_messages.ROLLBACK_PHASES
                and CHILD_NOT_STARTED not in event.attributes
                and announced not in self._answered
            ):
                self._answered.add(announced)
                self._undone[id] = self._began[id]

    def began(self, child_id: str) -> int:
        """Return the start offset of a finished child that was not rolled back, or UNKNOWN_OFFSET if there is none."""
        offset = self._began.get(child_id, UNKNOWN_OFFSET)
        return UNKNOWN_OFFSET if offset == self._undone.get(child_id) else offset

    def offset_range(self, child_id: str | None) -> tuple[int, ...]:
        """Return the first and last offset of the events about one child, or about all if `child_id` is None.

        The result is empty if there is no finished child to match.
        """
        ids = [id for id in self._offsets if child_id in (None, id)]
        recorded = [offset for id in ids for offset in self._offsets[id]]
        return (min(recorded), max(recorded)) if any(self.began(id) != UNKNOWN_OFFSET for id in ids) else ()


ReferenceFlow = Generator[Effect, Any, ParentReference]
AnnounceFlow = Generator[Effect, Any, Announced]


def reference_flow(config: ScopeConfig, finished: tuple[int, ...] = (), destroyed_by: str = "") -> ReferenceFlow:
    """Return a reference to a scope's workflow. Children in the `finished` range can be matched even after its success.

    Raises:
        LedgerUnavailable: No processor has confirmed the workflow's start.
        WorkflowTurned: The workflow is being rolled back.
        Rejected: The workflow has reported success and has no finished child to match.
    """
    status: StatusView | None = yield AwaitStatus(is_required=True)
    if status is None:
        raise error_messages.no_processor(config.workflow_id, config.standing_within_ms)
    if status.phase in error_messages.ROLLBACK_PHASES or not status.known:
        raise error_messages.workflow_rolled_back(config.workflow_id, status, "it cannot start a child workflow.")
    if status.phase is not Phase.RUNNING and not finished:
        raise error_messages.finished(config.workflow_id, status)
    return build_reference(config, status, finished, destroyed_by)


def build_reference(
    config: ScopeConfig, status: StatusView, finished: tuple[int, ...], destroyed_by: str
) -> ParentReference:
    """Return a reference to a workflow, whatever its phase."""
    has_ended = status.phase is not Phase.RUNNING
    return ParentReference(
        config.workflow_id,
        status.workflow_offset,
        status.epoch,
        config.lease_ms,
        finished,
        has_ended,
        config.tenant,
        destroyed_by,
        config.release,
        config.undo_for_ms,
    )


def announce_flow(config: ScopeConfig, parent: ParentReference) -> AnnounceFlow:
    """Write CHILD_STARTED under the parent's key. May raise `LedgerUnavailable` or `LedgerUncertain`."""
    now: Instant = yield ReadClock()
    is_queued = parent.step_id or config.retry_within_ms or config.remember_for_ms
    event = WorkflowEvent(
        workflow_id=parent.workflow_id,
        epoch=parent.epoch,
        status=WorkflowStatus.CHILD_STARTED,
        agent_id=config.agent_id,
        workflow_offset=parent.workflow_offset,
        instance=config.instance,
        child_workflow_id=config.workflow_id,
        timestamp_ms=now.wall_ms,
        traceparent=config.traceparent,
        attributes={QUEUED_BY: parent.step_id} if is_queued else {},
    )
    write: Write = yield WriteEvent(event)
    if not isinstance(write, Acknowledged):
        what = f"child workflow {config.workflow_id!r} of {parent.workflow_id!r}"
        raise error_messages.not_written(what, write, "CHILD_STARTED", "The child workflow was not started.")
    return Announced(parent, write.offset, write.appended_at_ms, now.elapsed_ms + parent.lease_ms // 2)


def build_child_finished(config: ScopeConfig, status: StatusView, wall_ms: int) -> WorkflowEvent:
    """Return the event with which a child gives its parent its start offset, just before it reports success."""
    assert status.parent_id, "only a child workflow has a parent to notify"
    return WorkflowEvent(
        workflow_id=status.parent_id,
        epoch=0,
        status=WorkflowStatus.CHILD_CLOSED,
        agent_id=config.agent_id,
        workflow_offset=status.parent_offset,
        child_workflow_id=config.workflow_id,
        closed_as=Phase.FINISHING.value,
        timestamp_ms=wall_ms,
        traceparent=config.traceparent,
        attributes={CHILD_OFFSET: str(status.workflow_offset)},
    )


def match_child_flow(config: ScopeConfig, parent: ParentReference) -> Generator[Effect, Any, int]:
    """Return this workflow's start offset if it is a finished child of `parent`, or else UNKNOWN_OFFSET.

    Raises:
        LedgerUnavailable: The parent's events cannot be read.
        Rejected: It is not a finished child, and the parent has already reported success.
    """
    if not parent.finished:
        return UNKNOWN_OFFSET
    history = yield ReadHistory(parent.finished[0], parent.finished[-1], parent.workflow_id)
    children = KnownChildren()
    children.remember(filter_by_run(history, parent.workflow_offset))
    if parent.has_ended and children.began(config.workflow_id) == UNKNOWN_OFFSET:
        raise error_messages.finished(
            parent.workflow_id, StatusView(parent.workflow_offset, parent.epoch, Phase.SUCCEEDED)
        )
    return children.began(config.workflow_id)


def with_parent_rollback(parent: StatusView, announced: LedgerPosition, child: StatusView) -> StatusView:
    """Return the child's status, shown as rolling back (TURNED) if its parent rolls back the step that started it.

    The parent requests the child's rollback only after all later steps are undone. A child that knows the request is
    coming makes no further calls in the meantime.
    """
    if child.phase is not Phase.RUNNING or not is_rolled_back((announced,), parent.turns):
        return child
    whole = EndedEpoch(child.epoch, UNKNOWN_OFFSET)
    story = "It will be rolled back as part of its parent's rollback."
    return replace(child, phase=Phase.TURNED, turns=(whole,), story=story, stopped=True)
