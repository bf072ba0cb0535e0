"""Report the tables in which a job that was rolled back may still count its work as done.

A job for one record that writes to such a table while it handles an error is taken to correct its note. A batch then
corrects only the record that has failed.
"""

from __future__ import annotations

from collections.abc import Iterable

from amends.processors.aggregate.workflow import Workflow
from amends.processors.model.same_record import declared_resources
from amends.processors.model.state.base import truncate_text
from amends.processors.model.state.step import NO_EFFECT, Step
from amends.processors.model.state.undo import CLOSED_UNDO
from amends.processors.model.step_queries import has_undone_any
from amends.schemas.attributes.jobs import ON_ERROR, OWN_TABLE
from amends.schemas.contract import stays_after_undo
from amends.schemas.facts import WorkflowEvent
from amends.schemas.rules.jobs import is_run_again

KIND = "contradiction"
"""A workflow itself has this kind for no other reason. It does not hold up the job's next run."""
TABLES_MAX = 20


def note(workflow: Workflow, event: WorkflowEvent) -> None:
    """Store a heartbeat's `OWN_TABLE`."""
    tables = dict(workflow.header.job.own_tables)
    table = truncate_text(event.attributes[OWN_TABLE])
    if table in tables or ON_ERROR not in event.attributes:
        tables[table] = ON_ERROR in event.attributes
        workflow.update_job(own_tables=tuple(tables.items())[:TABLES_MAX])


def report_late_commit(workflow: Workflow, step_id: str, offset: int, at_ms: int) -> None:
    """Open the incident if a call was undone before its rows were committed, as after a deadline or `undo_to`.

    A delayed or repeated report of an earlier commit looks the same, and opens it too. Comparing the agent's clock with
    the broker's could tell them apart, but would hide rows whenever the agent's clock is behind.
    """
    step = workflow.find(step_id)
    if step is not None and step.undo_state in CLOSED_UNDO:
        reason = f"{step.tool_name} may have been undone before its transaction was committed. If so, the undo could "
        reason += "not see its rows. Correct any rows that it, or another undone call, has left"
        workflow.with_incident(KIND, truncate_text(reason), offset, at_ms)


def report(workflow: Workflow, offset: int, at_ms: int) -> None:
    """Open the incident once, unless the application has asked for the rollback, and so can repair its tables."""
    header = workflow.header
    if header.undo_request.undone_by or any(each.kind == KIND for each in header.incidents):
        return
    undone = map(workflow.contract_of, filter(has_undone_any, workflow.steps))
    if all(contract is not None and stays_after_undo(contract) for contract in undone):
        return
    has_records = is_batch(step for step in workflow.steps if step.effect is not NO_EFFECT and not step.job.is_on_error)
    if tables := [table for table, is_corrected in header.job.own_tables if has_records or not is_corrected]:
        reason = f"the job's calls were undone, but not its own writes to {', '.join(tables)}. "
        reason += "If those rows count the work as done and no later run has redone it, correct them"
        workflow.with_incident(KIND, truncate_text(reason), offset, at_ms)


def is_batch(steps: Iterable[Step]) -> bool:
    """Whether one tool was called for several records."""
    calls = [step for step in steps if not is_run_again(step.tool_name)]  # SQL has one name
    records = {(step.tool_name, frozenset(declared_resources(step)) or step.call_digest) for step in calls}
    return len(records) > len({step.tool_name for step in calls})
