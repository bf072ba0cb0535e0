"""When a job may be tried again. An id names a job, and each run of that id is one attempt.

Suppose that a job creates a subscription and fails. Its retry finds the subscription, writes nothing and succeeds. The
first attempt's undo then deletes the subscription. No later check can notice that, so a retry must not even read before
the earlier attempt is undone. A lock would be no alternative, because it would have to cover reads.

`judge_attempt` is that rule for a root workflow, for the web and Celery middleware, and for `answering`, which the
gateway uses too. Only the first keeps its id. The others derive an id for each attempt.

With `retry_within`, a run has several *tries*, and is undone only when the job is given up. The processor keeps it open
between them (`processors.transitions.waiting_jobs`), and a try gets the results of the earlier ones
(`producers.deduplication.kept_calls`). With `remember_for`, its end outlasts its state (`processors.store.ended_jobs`).
"""

from __future__ import annotations

from collections.abc import Mapping
from enum import Enum
from typing import Protocol

from amends.schemas.attributes.jobs import (
    COMMITTED,
    RESULT,
    REVOKED,
    TAKEOVER,
    UNCOMMITTED,
)
from amends.schemas.attributes.workflows import PAUSED
from amends.schemas.commands import Phase
from amends.schemas.contract import POSTGRES_TRANSACTION
from amends.schemas.facts import LedgerEvent, StepEvent, StepStatus, WorkflowEvent

RETRY = "retry"
"""The value of `on_existing` in a job's STARTED. Processors treat it like `refuse`."""

# For how long an ended id is refused without `remember_for`.
JOB_REMEMBERED_MS = 14 * 86_400_000  # SQS keeps a message for that long at most
PLAIN_REMEMBERED_MS = 20 * 3_600_000  # a short nightly workflow can keep its id
CONSTANT_REMEMBERED_MS = 3_600_000  # such an id names a schedule

RETURNED_NONE = -2
"""In place of the offset of a job's result: that is `NONE_PAYLOAD`, and need not be read."""
NONE_PAYLOAD = "null"

# The values of `TAKEOVER`.
NOW = "now"
LATER = "later"


UNDONE_IDS_LENGTH_MAX = 1_500
WORDING = "~"
"""See `VALUES`."""


def name_undone_call(generated_id: str, call_digest: str) -> str:
    """Return an entry of `UNDONE_IDS`. Both parts are digests."""
    return f"{generated_id}/{call_digest[:8]};"


def is_run_again(tool_name: str) -> bool:
    """Whether a retry runs such a step again. A transaction's SQL has run before amends could replay its COMMIT."""
    return tool_name in (POSTGRES_TRANSACTION, "postgres.unprotected")


def follow_commits(uncommitted: set[str], event: LedgerEvent) -> None:
    """Update the set of steps whose writes are not known to have been committed, for the ledger's next event."""
    if isinstance(event, WorkflowEvent):
        uncommitted.discard(event.attributes.get(COMMITTED, ""))
    elif isinstance(event, StepEvent) and UNCOMMITTED in event.attributes and event.status is not StepStatus.STARTED:
        uncommitted.add(event.step_id)
    elif isinstance(event, StepEvent) and event.status is StepStatus.SUCCEEDED:
        uncommitted.discard(event.step_id)


def locate_result(success: WorkflowEvent, offset: int) -> int:
    """Return where a later delivery finds the `RESULT` of a SUCCEEDED at `offset`."""
    return RETURNED_NONE if success.attributes[RESULT] == NONE_PAYLOAD else offset


def describe_skipped_work(undone_tools: str) -> str:
    """Return the report of a success whose status has `UNDONE_TOOLS`."""
    return (
        f"the job has succeeded without calling {', '.join(undone_tools.splitlines())} for work that was undone after "
        "its earlier run. Its own records may still count that work as done"
    )


class Attempt(Enum):
    """What has become of a job's latest attempt. A value describes that attempt in an error."""

    UNDONE = "has failed and is undone"  # only now may the job run again
    RUNNING = "is running"  # or its agent has stopped, and the lease or `retry_within` has yet to expire
    ROLLING_BACK = "is still being rolled back"
    PAUSED = "is paused"
    FINISHING = "has reported a success that is not final yet"
    NEEDS_OPERATOR = "was not entirely undone, and waits for an operator's decision"
    SUCCEEDED = "has succeeded"
    REVOKED = "was rolled back by an operator or by the application"
    LEFT_EFFECT = "has left an effect that is not undone"


FINAL = frozenset({Attempt.SUCCEEDED, Attempt.REVOKED, Attempt.LEFT_EFFECT})
"""After these, no further attempt can begin."""


class Status(Protocol):
    """A status record, or an agent's view of one."""

    @property
    def phase(self) -> Phase: ...
    @property
    def open_undos(self) -> int: ...
    @property
    def incidents_open(self) -> int: ...
    @property
    def attributes(self) -> Mapping[str, str]: ...


def judge_attempt(status: Status) -> Attempt:
    """Return what the status of a job's latest run means for a further attempt."""
    if REVOKED in status.attributes:
        return Attempt.REVOKED
    match status.phase:
        case Phase.SUCCEEDED:
            return Attempt.SUCCEEDED
        case Phase.FINISHING:
            return Attempt.FINISHING
        case Phase.CLOSED_WITH_LOSS:
            return Attempt.LEFT_EFFECT
        case Phase.TURNED | Phase.COMPENSATED if status.incidents_open and not status.open_undos:
            return Attempt.NEEDS_OPERATOR
        case Phase.TURNED:
            return Attempt.ROLLING_BACK
        case Phase.COMPENSATED:
            return Attempt.UNDONE
        case _ if PAUSED in status.attributes and TAKEOVER not in status.attributes:
            return Attempt.PAUSED
        case _:
            return Attempt.RUNNING
