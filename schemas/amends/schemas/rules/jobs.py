"""When a job may be tried again. An id names a job, and each run of that id is one attempt.

Suppose that a job creates a subscription and fails. Its retry finds the subscription, writes nothing and succeeds. The
first attempt's undo then deletes the subscription. No later check can notice that, so a retry must not even read before
the earlier attempt is undone.

`judge_attempt` is that rule for `on_existing="retry"`, for the web and Celery middleware, and for `answering`, which
the gateway uses too. Only the first keeps its id. The others derive an id for each attempt, by which the processes of
older releases find it as well.

With `retry_within`, a run has several *tries*, and is undone only when the job is given up. The processor keeps it open
between them (`processors.transitions.waiting_jobs`), and a try gets the results of the earlier ones
(`producers.deduplication.kept_calls`). With `remember_for`, its end outlasts its state (`processors.store.ended_jobs`).
"""

from __future__ import annotations

from collections.abc import Mapping
from enum import Enum
from typing import Protocol

from amends.schemas.commands import Phase
from amends.schemas.contract import POSTGRES_TRANSACTION
from amends.schemas.facts import PAUSED, Fact, StepEvent, StepStatus, WorkflowEvent

RETRY = "retry"
"""The value of `on_existing` in a job's STARTED. Processors treat it like `refuse`."""

AFTER_RUN = "after_run"
"""Attribute of a STARTED: it begins a new run if the run at this offset is its id's newest, and is COMPENSATED.

Of several retries that name one run, the first in the ledger wins, and a late copy of the event begins nothing.
Processors of 0.6.0 and older would replay it as a refused start, so it is not written while `RECORDS_OF` names them.
"""

RETRY_WITHIN = "retry_within_ms"
"""Attribute of a STARTED: how long the run waits for a retry after each error or kill."""

REMEMBER_FOR = "remember_for_ms"
"""Attribute of a STARTED: how long lookups are told that the job has ended for good."""

TAKEOVER = "takeover"
"""Attribute of a status record: a retry can continue the run, `NOW` or once amends has resolved its calls."""
NOW = "now"
LATER = "later"

NOT_REPLAYABLE = "not_replayable"
"""Attribute of a call's SUCCEEDED: its recorded output would not give a retry the value that the tool has returned."""

NAMED = "named"
"""Attribute of a job's call's STARTED: the program has given it an id or a key."""

ON_ERROR = "on_error"
"""Attribute of a job's call's STARTED: the program was handling an exception, so a good try need not make the call."""

UNCOMMITTED = "uncommitted"
"""Attribute of a call's outcome in a job or a chat: its tool has written in a transaction that is still open."""

COMMITTED = "committed"
"""Attribute of a HEARTBEAT: the id of a step with such an outcome, whose transaction has now been committed."""

CHOICE = "choice"
"""Attribute of a job's HEARTBEAT: the name that it has given to `once`. `CHOSEN` has the result's payload."""
CHOSEN = "chosen"

IN_CHOICES = "in_choices"
"""Attribute of a job's call's STARTED: the choices inside whose functions it was made, one on each line."""

RESULT = "job_result"
"""Attribute of a workflow's SUCCEEDED: the payload that the job's function has returned."""

UNDONE_TOOLS = "undone_tools"
"""Attribute of a status record: the tools whose calls the job's rollbacks have undone, one on each line.

A retry's STARTED hands the list on to its run. After a success, it has only those that the run has skipped.
"""

REVOKED = "revoked"
"""Attribute of a status record: an operator or the application has rolled the run back, and it must not run again."""

WITH_PARENT = "with_parent"
"""Attribute of a job's status record: its parent has had the run rolled back."""

STALLED = "stalled"
"""Attribute of a status record: the rollback waits for long, so a retry should not hold its worker.

It waits for a reported outage, or for an undo of the agent's own that may still land. The attribute is current only
in the answer to a request, because its change alone publishes no status record.
"""

UNDONE_IDS = "undone_ids"
"""Attribute of a status record: the job's undone calls for which a service had generated an id, newest run first.

A retry's STARTED hands the list on to its run. If that run gets one of those ids again, its idempotency key was
probably spent (`producers.flows.spent_keys`).
"""
UNDONE_IDS_LENGTH_MAX = 1_500


def name_undone_call(generated_id: str, call_digest: str) -> str:
    """Return an entry of `UNDONE_IDS`. Both parts are digests."""
    return f"{generated_id}/{call_digest[:8]};"


def is_run_again(tool_name: str) -> bool:
    """Whether a retry runs such a step again. A transaction's SQL has run before amends could replay its COMMIT."""
    return tool_name in (POSTGRES_TRANSACTION, "postgres.unprotected")


def follow_commits(uncommitted: set[str], event: Fact) -> None:
    """Update the set of steps whose writes are not known to have been committed, for the ledger's next event."""
    if isinstance(event, WorkflowEvent):
        uncommitted.discard(event.attributes.get(COMMITTED, ""))
    elif isinstance(event, StepEvent) and UNCOMMITTED in event.attributes:
        uncommitted.add(event.step_id)
    elif isinstance(event, StepEvent) and event.status is StepStatus.SUCCEEDED:
        uncommitted.discard(event.step_id)


def describe_skipped_work(undone_tools: str) -> str:
    """Return the report of a success whose status has `UNDONE_TOOLS`."""
    return (
        f"the job has succeeded without calling {', '.join(undone_tools.splitlines())}, which was undone after its "
        "earlier run. Its own records may still count that work as done"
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
