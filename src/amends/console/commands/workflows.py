"""`amends workflows list|search|show|undo|retry`: inspects workflows and requests rollbacks and retries.

`amends workflows undo` rolls the named workflows back together, in no order, and a child does not wait for a parent
that stays. `amends contain` includes the steps of other agents in a workflow, and its `--json` lists under `forced` the
workflows for which it gave up the order. A rewind never gives up the order.

A rollback leaves out an `abandoned_call` that you marked as undone. After `mark-undone` on a `duplicate_effect`, amends
does not know which call you reverted. Each undo then runs only if it has `verify`, compares or is naturally idempotent.
Otherwise it opens `undo_failed`: answer `mark-undone` for the call that you reverted, and `retry` for the other.

A workflow listed as `RUNNING, paused until ...` needs no action: its agent is waiting, for the reason in the summary.
It fails at that time unless an agent resumes it. `amends workflows show` warns if an undo window closes first; to undo
its calls in time, roll it back yourself.
"""

from __future__ import annotations

import dataclasses
from functools import partial
from itertools import islice
from typing import Annotated

import typer

from amends.console.cli.exit_codes import NEEDS_ATTENTION, NOT_FOUND, USAGE, Stop
from amends.console.cli.filters import ANY_SPELLING
from amends.console.cli.options import AsJson, Check, Kafka, Limit, Since, since_ms
from amends.console.cli.output import as_json as to_json
from amends.console.cli.output import (
    follow_up,
    format_timestamp,
    show_fields,
    show_json,
    show_note,
    show_table,
    show_text,
    show_title,
)
from amends.console.client.backend import find_console, open_backend
from amends.console.client.decide import decide, print_write_result
from amends.console.client.interface import Backend
from amends.console.client.rollback import request_rollbacks
from amends.console.client.workflow_ids import (
    PREFIX_HELP,
    WHOLE_ID_ADVICE,
    WorkflowId,
    accepts_prefix,
    complete_id,
    expand_id,
    find_last_target,
    find_named_target,
)
from amends.console.commands.actions.single import resolve_step, retry_now
from amends.console.decisions.model import Action, ActionRequest, ActionResult, Target
from amends.console.decisions.planning.child_workflows import DESCENDANTS_MAX
from amends.console.decisions.retry import describe_withheld, find_retryable_incidents
from amends.console.decisions.rollback import (
    OperatorRequest,
    delegate_to_ancestors,
)
from amends.console.operations.write_decision import AcceptRisk, By, DryRun, Reason, Yes, require_reason
from amends.console.store.filters import WorkflowQuery
from amends.console.store.rows import Case, CaseAmounts
from amends.console.views.causes import CHILD_DECISIONS, find_awaited_child, simplify_error
from amends.console.views.event_text import CLOSED_AS
from amends.console.views.read_model import IncidentFilter, WorkflowFilter
from amends.console.views.timeline import WorkflowReport, build_workflow_report, paused_until, resume_advice
from amends.console.views.waits import OBSTACLES
from amends.processors.aggregate.workflow import Workflow
from amends.processors.model.state.undo import CLOSED_UNDO
from amends.schemas.commands import Incident, Phase, StatusRecord
from amends.schemas.contract import is_restorable
from amends.schemas.facts import Resolution
from amends.schemas.rules.interrupted_turns import is_interrupted
from amends.schemas.text import escape_line, format_count

app = typer.Typer(no_args_is_help=True, help="Inspect workflows, roll them back, and retry their undos.")


@app.command("list", context_settings=ANY_SPELLING)
def list_workflows(
    phase: Annotated[
        list[Phase] | None,
        typer.Option(
            "--phase",
            case_sensitive=False,
            metavar="PHASE",
            help=f"Only this phase: {', '.join(Phase)}. May be repeated.",
        ),
    ] = None,
    agent: Annotated[
        str | None, typer.Option("--agent", help="Only workflows that this agent started or resumed.")
    ] = None,
    open_only: Annotated[bool, typer.Option("--open", help="Only workflows that are not closed.")] = False,
    with_incidents: Annotated[
        bool, typer.Option("--with-incidents", help="Only workflows with open incidents.")
    ] = False,
    vacant: Annotated[
        bool,
        typer.Option("--vacant", help="Only workflows past their pivot that are waiting for an agent to resume them."),
    ] = False,
    interrupted: Annotated[
        bool, typer.Option("--interrupted", help="Only interrupted turns with effects that nobody has continued.")
    ] = False,
    since: Since = None,
    limit: Limit = 100,
    check: Check = False,
    as_json: AsJson = False,
    kafka: Kafka = None,
) -> None:
    """List workflows with their latest status, newest first."""
    wanted = WorkflowFilter(
        frozenset(phase or ()), agent, open_only, with_incidents, since_ms(since), vacant, interrupted
    )
    with open_backend(kafka) as backend:
        found = backend.workflows(wanted, limit)
        if as_json:
            show_json(found.shown())
        else:
            _show_rows(found.shown())
            if any(row.vacant_since_ms for row in found.rows):
                typer.echo(f"For a workflow that is waiting for an agent: {resume_advice('ID')}")
        if check:
            backend.check(found)


def _phase_of(row: StatusRecord) -> str:
    if is_interrupted(row):
        return f"{row.phase}, interrupted"
    if row.vacant_since_ms:
        return f"{row.phase}, waiting since {format_timestamp(row.vacant_since_ms)}"
    return f"{row.phase}, paused until {until}" if (until := paused_until(row)) else row.phase.value


def _show_rows(rows: list[StatusRecord]) -> None:
    show_table(
        ["workflow", "phase", "epoch", "agent", "started (UTC)", "incidents", "summary"],
        [
            (
                row.workflow_id,
                _phase_of(row),
                row.epoch,
                row.agent_id,
                format_timestamp(row.started_at_ms),
                row.incidents_open or "",
                simplify_error(row.story.split("\n")[0]),
            )
            for row in rows
        ],
        none="no matching workflows",
    )


@app.command("search")
def search_workflows(
    text: Annotated[str, typer.Argument(help="A part of a workflow id, of a record id or of `requested_by`.")],
    since: Since = None,
    limit: Limit = 100,
    as_json: AsJson = False,
    kafka: Kafka = None,
) -> None:
    """Find workflows as the console's search does, and say what became of their calls.

    Without a console, this reads the whole ledger, unless you give --since.
    """
    if not text.strip():
        raise Stop("give a text to search for, such as an order's id", USAGE)
    with open_backend(kafka) as backend:
        rows = backend.find_runs(WorkflowQuery(text, started_since_ms=since_ms(since)), limit).shown()
    if as_json:
        show_json(rows)
        return
    lines: list[tuple[object, ...]] = []
    for row in rows:
        calls = [(call.tool, call.outcome, call.amount or "", ", ".join(call.records)) for call in row.calls]
        if omitted := row.steps - len(calls):
            calls.append((format_count(omitted, "more step"), "", "", ""))
        run = row.workflow_id, row.requested_by, format_timestamp(row.started_at_ms)
        lines += [run + call for call in calls or [("",) * 4]]
    headings = ["workflow", "requested by", "started (UTC)", "call", "outcome", "amount", "records"]
    show_table(headings, lines, none="no workflow matches")


@app.command("show")
def show_workflow(
    workflow_id: WorkflowId,
    as_json: AsJson = False,
    kafka: Kafka = None,
) -> None:
    """Show a workflow's timeline, steps, open items and next actions."""
    with open_backend(kafka) as backend:
        report = _fetch_report(backend, workflow_id, kafka)
        if not report.moments and report.echo is None:
            unknown = f"there is no workflow {workflow_id!r} on {backend.ledger_topic}"
            if not accepts_prefix(yes=False, as_json=as_json):
                raise Stop(f"{unknown}. {WHOLE_ID_ADVICE}", NOT_FOUND)
            if (whole := complete_id(backend, workflow_id)) is None:
                raise Stop(unknown, NOT_FOUND)
            report = _fetch_report(backend, whole, kafka)
        case = _find_case(backend, report)
    if as_json:
        show_json({**to_json(report), "case": case})
    else:
        _show_report(report, case)


@app.command("undo")
def undo_workflows(
    reason: Reason,
    workflow_ids: Annotated[
        list[str] | None, typer.Argument(metavar="[WORKFLOW]...", help=f"One or more workflow ids. {PREFIX_HELP}")
    ] = None,
    last: Annotated[
        bool, typer.Option("--last", help="Undo the workflow that started last. Repeating it does not go further back.")
    ] = False,
    agent: Annotated[str | None, typer.Option("--agent", help="With --last: that agent's last workflow.")] = None,
    savepoint: Annotated[str | None, typer.Option("--to", help="Undo only the steps after this savepoint.")] = None,
    by: By = None,
    dry_run: DryRun = False,
    yes: Yes = False,
    as_json: AsJson = False,
    kafka: Kafka = None,
) -> None:
    """Request a rollback of one or more workflows.

    This works for running and finished workflows, and for those that the processor has evicted but the ledger still
    holds. For many workflows, `amends rewind` also keeps their order and reports the result.
    """
    if last == bool(workflow_ids) or (agent is not None and not last):
        raise Stop("give either workflow ids, or --last with an optional --agent", USAGE)
    with open_backend(kafka) as backend:
        request = OperatorRequest(backend.acting_name(by), reason, savepoint)
        by_prefix = accepts_prefix(yes=yes, as_json=as_json)
        named = (find_named_target(backend, each, by_prefix=by_prefix) for each in dict.fromkeys(workflow_ids or ()))
        subjects = [find_last_target(backend, agent)] if last else list({t.workflow_id: t for t in named}.values())
        if savepoint is None:
            subjects = delegate_to_ancestors(subjects)
        request_rollbacks(backend, subjects, request, dry_run=dry_run, yes=yes, as_json=as_json, kafka=kafka)


app.command("retry-now")(retry_now)
app.command("resolve", context_settings=ANY_SPELLING)(resolve_step)


@app.command("retry")
def retry_undos(
    workflow_id: WorkflowId,
    reason: Reason,
    by: By = None,
    accept_risk: AcceptRisk = False,
    dry_run: DryRun = False,
    yes: Yes = False,
    as_json: AsJson = False,
    kafka: Kafka = None,
) -> None:
    """Like `amends incidents retry`, but for all abandoned undos of one workflow.

    Each undo gets a fresh retry limit. Only the undos that are shown are retried: one that is decided in the meantime,
    or abandoned later, is not affected. If any of them could undo a call twice, nothing is retried without
    --accept-risk. The undos of its child workflows are not retried: the command names each child that has some.
    """
    require_reason(reason)
    with open_backend(kafka) as backend:
        person = backend.acting_name(by)
        by_prefix = accepts_prefix(yes=yes, as_json=as_json)
        workflow_id = expand_id(backend, workflow_id, by_prefix=by_prefix)
        incidents = _oldest_first(backend, IncidentFilter(workflow=workflow_id))
        if withheld := describe_withheld(incidents):
            show_note(withheld)
        found = find_retryable_incidents(incidents, workflow_id)
        if not found:
            raise Stop(f"workflow {workflow_id!r} has no open incident whose undo can be retried", NEEDS_ATTENTION)
        result = decide(
            backend,
            ActionRequest(Action.RETRY, Target.WORKFLOW, workflow_id, reason, accept_risk=accept_risk),
            person,
            show=lambda planned: None if as_json else _show_retries(found, _retried_steps(planned)),
            question=lambda planned: f"Retry {format_count(len(_retried_steps(planned)), 'undo')}?",
            dry_run=dry_run,
            yes=yes,
        )
        if as_json:
            show_json({"resolution": result.events[0], "written": result.written})
        else:
            print_write_result(backend, result.written, dry_run, follow_up("workflows show", workflow_id, kafka))
        _note_children(backend, incidents, kafka)


def _note_children(backend: Backend, incidents: list[Incident], kafka: str | None) -> None:
    """Name the descendants whose incidents a retry leaves open, each with the command to run next."""
    children = list(dict.fromkeys(filter(None, map(find_awaited_child, incidents))))
    for child in islice(children, DESCENDANTS_MAX):  # also visits the children that it appends
        found = _oldest_first(backend, IncidentFilter(workflow=child))
        children += [name for name in map(find_awaited_child, found) if name and name not in children]
        own = [each for each in found if each.kind in CHILD_DECISIONS and not find_awaited_child(each)]
        if retryable := find_retryable_incidents(own, child):
            undos = format_count(len(retryable), "abandoned undo")
            command = follow_up("workflows retry", child, kafka)
            show_note(f"Not retried: {undos} of the child workflow {child!r}. Run: {command} --reason TEXT")
        elif own:
            show_note(f"The child workflow {child!r} needs a decision: {follow_up('workflows show', child, kafka)}")
    if children[DESCENDANTS_MAX:]:
        show_note("More child workflows may need decisions. See: amends incidents list")


def _retried_steps(planned: ActionResult) -> set[str]:
    return {undo.step_id for event in planned.events if isinstance(event, Resolution) for undo in event.shown}


def _show_retries(incidents: list[Incident], steps: set[str]) -> None:
    show_table(
        ["incident", "kind", "since (UTC)", "tool", "reason"],
        [
            (i.incident_id[:8], i.kind, format_timestamp(i.opened_at_ms), i.tool_name, i.detail.split("\n")[0])
            for i in incidents
            if i.step_id in steps
        ],
        none="",
    )


def _oldest_first(backend: Backend, wanted: IncidentFilter) -> list[Incident]:
    return sorted(backend.find_incidents(wanted, None).rows, key=lambda row: (row.opened_at_ms, row.incident_id))


def _fetch_report(backend: Backend, workflow_id: str, kafka: str | None) -> WorkflowReport:
    status = backend.workflow_status(workflow_id)
    start = status.workflow_offset if status is not None and status.workflow_offset >= 0 else None
    filters = [IncidentFilter(closed_too=True, workflow=workflow_id), *(IncidentFilter(kind=k) for k in OBSTACLES)]
    incidents = [incident for wanted in filters for incident in _oldest_first(backend, wanted)]
    entries = backend.ledger_entries(workflow_id, start)
    return build_workflow_report(workflow_id, status, entries, incidents, partial(_ask_console, kafka))


def _ask_console(kafka: str | None, workflow: Workflow) -> dict[str, str]:
    """Return the warnings about a run's undos, by step id. Only a console sees the other workflows."""
    closed = (step for step in workflow.steps if step.undo is not None and step.undo.state in CLOSED_UNDO)
    if not any(is_restorable(workflow.contract_of(step)) for step in closed):
        return {}
    try:
        if console := find_console(kafka, dev_console=True):
            return console.undo_warnings(workflow.header.workflow_id, workflow.header.started_offset)
        why = "only a console can tell. Set AMENDS_CONSOLE__URL, and leave out --kafka"
    except Stop as stop:
        why = stop.message
    show_note(f"amends did not check whether this rollback conflicts with another workflow's write: {why}")
    return {}


def _find_case(backend: Backend, report: WorkflowReport) -> Case | None:
    if not report.children or report.workflow_offset < 0:
        return None
    started_at_ms = report.moments[0].at_ms if report.echo is None else report.echo.started_at_ms
    return backend.case(report.workflow_id, report.workflow_offset, started_at_ms)


def _show_case(case: Case) -> None:
    show_title("With its children, each call counted once")
    names = [each.name for each in dataclasses.fields(CaseAmounts)]

    def cells(amounts: CaseAmounts) -> list[str]:
        return [" + ".join(map(str, getattr(amounts, name))) for name in names]

    rows = [
        ("- " * each.depth + each.workflow_id, each.phase.value, each.incidents_open or "", *cells(each.amounts)[:3])
        for each in case.members
    ]
    show_table(["workflow", "phase", "incidents", "total", "undone", "at risk"], rows, none="the totals are not known")
    show_fields([(name.replace("_", " "), text) for name, text in zip(names, cells(case.amounts), strict=True)])
    for row in case.incidents:
        show_text(f"To decide: amends incidents show {row.incident.incident_id[:8]}")
    if case.incomplete:
        show_note(f"amends: the totals are incomplete. {escape_line(case.incomplete)}")


def _show_report(report: WorkflowReport, case: Case | None) -> None:
    status = report.echo
    fields: list[tuple[str, object]] = [("workflow", report.workflow_id), ("starts at offset", report.workflow_offset)]
    if status is not None:
        fields += [
            ("phase", status.phase.value),
            ("waiting for an agent since (UTC)", format_timestamp(status.vacant_since_ms)),
            ("paused until (UTC)", paused_until(status)),
        ]
        fields += [("epoch", status.epoch), ("agent", status.agent_id)]
        fields += [
            ("started (UTC)", format_timestamp(status.started_at_ms)),
            ("processed up to offset", status.folded_to),
            ("summary", simplify_error(status.story.split("\n")[0])),
        ]
    if report.parent:
        fields.append(("child of", report.parent))
    show_fields(fields)
    show_title("Timeline" + (f" ({format_count(report.heartbeats, 'heartbeat')} omitted)" if report.heartbeats else ""))
    rows = [
        (
            m.offset,
            format_timestamp(m.at_ms),
            m.who,
            simplify_error(m.what) + (f" ({m.times} times)" if m.times > 1 else ""),
        )
        for m in report.moments
    ]
    show_table(["offset", "appended (UTC)", "who", "what"], rows, none="its events are no longer in the ledger")
    show_title("Steps")
    show_table(
        ["step", "tool", "effect", "epoch", "attempts", "outcome", "undo", "external ids"],
        [
            (
                step.step_id[:8],
                step.tool,
                step.effect.value,
                step.epoch,
                len(step.attempts),
                step.status,
                step.undo,
                ", ".join(f"{name}={value}" for name, value in step.external_resource_ids),
            )
            for step in report.steps
        ],
        none="no steps",
    )
    for line in status.story.split("\n")[1:] if status is not None else ():
        if line.startswith("- workflow ") or not line.startswith("- "):  # the table has neither children nor residues
            show_text(line)
    if counts := [(s.step_id[:8], t.table, t.inserted, t.updated, t.deleted) for s in report.steps for t in s.tables]:
        show_title("Database rows")
        show_table(["step", "table", "inserted", "updated", "deleted"], counts, none="")
    if report.children:
        show_title("Children")
        show_table(
            ["workflow", "started at offset", "rollback result"],
            [(c.workflow_id, c.started_offset, CLOSED_AS.get(c.closed_as, c.closed_as)) for c in report.children],
            none="",
        )
    if case is not None:
        _show_case(case)
    for title, lines in (("Open", report.open), ("To do", report.to_do)):
        if lines:
            show_title(title)
            show_text("\n".join(f"- {escape_line(line)}" for line in lines))
