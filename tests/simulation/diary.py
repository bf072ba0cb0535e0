"""What agents, users and operators have done and been told, as they saw it themselves.

`oracle.py` compares these notes with the services' books. Nothing here is derived from amends' own state.
"""

from __future__ import annotations

from dataclasses import dataclass, field
from enum import Enum, auto
from typing import NamedTuple

from amends.schemas.commands import Incident, Phase

RunId = tuple[str, int]
"""A workflow's id, and the offset that tells its runs apart."""


class Ending(Enum):
    """What an agent was told at its end."""

    SUCCEEDED = auto()
    ROLLED_BACK = auto()  # the whole workflow
    LOST_WORK = auto()  # a call or an epoch is undone, so it cannot succeed
    SUCCEEDED_BEFORE = auto()  # its job was refused as done


class Parent(NamedTuple):
    """The run with which a child is to be undone, and for a queued job the key of the call that has queued it."""

    run: RunId
    key: str = ""


@dataclass(slots=True, eq=False)
class Worker:
    """One process of an agent. Each call of its script has a tool of its own."""

    name: str
    workflow_id: str
    began_ms: int
    parent: Parent | None = None
    resumes: bool = False  # it continues an earlier process's workflow, with or without acquiring it
    is_plain_resume: bool = False  # it has `on_existing="resume"`, which does not stop the previous process
    run: RunId | None = None
    results: dict[str, str] = field(default_factory=dict)  # by tool, the id of the effect on which it relies
    unsure: set[str] = field(default_factory=set)  # the tools whose calls it leaves to stand if they have landed
    accepted_keys: set[str] = field(default_factory=set)  # those of its requests that a service has answered with 202
    dropped: set[str] = field(default_factory=set)  # the ids that it got after a savepoint to which it then went back
    has_failed_on_purpose: bool = False  # it has made all its calls, and its script then fails
    superseded: set[str] = field(default_factory=set)  # the ids that it held when it asked for another effect
    choice: str = ""  # what `once` has returned
    chose_ms: int = 0
    start_offset: int = -1  # the offset with which its latest start was acknowledged
    call_offsets: dict[str, int] = field(default_factory=dict)  # by attempt, the offset with which it was announced
    rollback_offset: int | None = None  # the offset with which the request of its current `undo_to` was acknowledged
    row_writers: set[str] = field(default_factory=set)  # the tools whose rows it takes to be in its database
    reported_success_ms: int = 0
    has_given_up: bool = False  # it has failed for good, and no policy tolerates that
    has_left_open: bool = False  # it has stopped, and was told that the workflow stays open
    ending: Ending | None = None
    ended_ms: int = 0

    @property
    def may_have_succeeded(self) -> bool:
        """Whether it has reported success and heard no refusal."""
        return bool(self.reported_success_ms) and self.ending in (Ending.SUCCEEDED, None)


class Sent(NamedTuple):
    """The first request under an idempotency key, or the attempt to make one."""

    at_ms: int
    worker: Worker
    run: RunId
    step_id: str


class Attempt(NamedTuple):
    """One try of a call."""

    step_id: str
    tool: str


class Report(NamedTuple):
    """The answer to an `undo_to`."""

    worker: Worker
    since_ms: int  # when the agent took the savepoint
    at_ms: int
    left: frozenset[str]  # the steps that it lists as not undone
    request_offset: int | None  # None if the rollback was replayed, or its request was not acknowledged


class Receipt(NamedTuple):
    """A user was told that these runs are undone."""

    runs: frozenset[RunId]
    asked_ms: int
    at_ms: int


class Shown(NamedTuple):
    """A run as the console shows it."""

    phase: Phase
    epoch: int
    is_interrupted: bool = False


@dataclass(slots=True)
class Diary:
    workers: list[Worker] = field(default_factory=list)
    sent: dict[str, Sent] = field(default_factory=dict)  # by idempotency key
    announced: dict[str, Sent] = field(default_factory=dict)  # a compensator may send these in order to undo them
    unanswered: dict[str, Attempt] = field(default_factory=dict)  # by name, the attempts that have no clear outcome
    reports: list[Report] = field(default_factory=list)

    asked_to_undo: set[str] = field(default_factory=set)  # the workflows that a user or an operator wanted undone
    receipts: list[Receipt] = field(default_factory=list)

    ordered_undone: set[RunId] = field(default_factory=set)  # the runs that an operator has rolled back by name
    approved_ms: dict[str, int] = field(default_factory=dict)  # by step
    accepted: set[int] = field(default_factory=set)  # the effects that an operator has seen, and left in place

    incidents: list[Incident] = field(default_factory=list)  # every record that was published
    rebuilt_ms: int = 0  # when an operator last had the state rebuilt
    skipped_undo_ms: int = 0  # when the last undo failure was appended that a rebuild knew only from a snapshot
    rest_ms: int = 0  # when all work had ended, and the last operator came
    open_at_rest: list[Incident] = field(default_factory=list)
    open_at_end: list[Incident] = field(default_factory=list)
    changed_by_compaction: list[Incident] = field(default_factory=list)  # a restarted console lost or gained them
    rollback_ms: dict[RunId, int] = field(default_factory=dict)  # when the console first showed each run's rollback
    waiting_ms: dict[str, int] = field(default_factory=dict)  # by step, when it first showed its undo as waiting
    commit_reported_ms: dict[str, int] = field(default_factory=dict)  # by call key, when Kafka last got such a report
    shown_at_rest: dict[RunId, Shown] = field(default_factory=dict)
    shown: dict[RunId, Shown] = field(default_factory=dict)  # at the end

    def find_sent(self, key: str) -> Sent | None:
        return self.sent.get(key) or self.announced.get(key)
