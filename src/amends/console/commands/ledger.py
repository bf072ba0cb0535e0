"""`amends ledger dump|export`: prints ledger events, or the unfinished workflows, as text or JSON."""

from __future__ import annotations

import dataclasses
from collections.abc import Iterator
from itertools import islice
from typing import Annotated, Any

import typer

from amends.console.cli.options import AsJson, Kafka, Since, since_ms
from amends.console.cli.output import as_json as to_json
from amends.console.cli.output import format_timestamp, show_json, show_note, show_text
from amends.console.client.backend import open_backend
from amends.console.client.messages import LedgerRecord
from amends.console.operations.export import export_unfinished
from amends.console.operations.exported_runs import ExportedRun
from amends.console.operations.read_topics import kafka_settings, read_topics
from amends.console.views.event_text import describe_ledger_event
from amends.console.views.exported_calls import SETTLED, ExportedCall
from amends.processors.model.state.step import CallStatus
from amends.schemas.text import escape_line, format_count

app = typer.Typer(no_args_is_help=True, help="Read the events in the ledger.")

# The export's documented names for a call's fields and statuses.
_KEYS = {"tool": "tool_name", "status": "outcome"}
_OUTCOMES = {"present": "took_effect", "unknown": "unknown", "absent": "no_effect"}


@app.callback()
def ledger() -> None:
    """Read the events in the ledger."""


@app.command("dump")
def dump(
    workflow: Annotated[str | None, typer.Option("--workflow", help="Only events with this workflow id.")] = None,
    since: Since = None,
    payloads: Annotated[
        bool,
        typer.Option(
            "--payloads",
            help="With --json: include inputs, outputs and other payloads. They may contain personal data.",
        ),
    ] = False,
    limit: Annotated[int | None, typer.Option("--limit", min=1, help="Stop after this many events.")] = None,
    as_json: AsJson = False,
    kafka: Kafka = None,
) -> None:
    """Print ledger events, one per line, oldest first within each partition.

    With --json, each line is a JSON document. Without --workflow, this reads Kafka even if a console URL is set.
    """
    begin = since_ms(since)
    recent = (record for record in _records(workflow, kafka) if begin is None or record.appended_at_ms >= begin)
    for record in islice(recent, limit):
        if as_json:
            show_json(_document(record, payloads), one_line=True)
        else:
            typer.echo(escape_line(_line(record)))
    if next(recent, None) is not None:
        show_note("more events not shown; raise --limit")


@app.command("export")
def export(as_json: AsJson = False, kafka: Kafka = None) -> None:
    """List every workflow that is not known to be finished, with its calls and undo arguments.

    This is for disaster recovery. It needs only the ledger, works on a mirror whose offsets differ, and writes nothing.
    It reads Kafka even if a console URL is set. The output may contain personal data.
    """
    runs = export_unfinished(kafka_settings(kafka))
    if as_json:
        documents = [{**to_json(run), "calls": list(map(_call_document, run.calls))} for run in runs]
        show_json(documents)
    else:
        for run in runs:
            show_text("\n".join(map(escape_line, _describe_run(run))) + "\n")
        typer.echo(format_count(len(runs), "unfinished workflow"))
    show_note(
        "A copy can lack the last calls and undos before the failover. Check each service before you undo a call."
    )


def _call_document(call: ExportedCall) -> dict[str, Any]:
    fields = {**to_json(call), "status": _OUTCOMES[call.status]}
    return {_KEYS.get(name, name): value for name, value in fields.items()}


def _describe_run(run: ExportedRun) -> Iterator[str]:
    yield f"{run.workflow_id}: {run.reason}"
    facts = {
        "agent": run.agent_id,
        "started (UTC)": format_timestamp(run.started_at_ms) if run.started_at_ms else "",
        "reported success": "yes" if run.reported_success else "",
        "parent": run.parent_workflow_id,
        "children": ", ".join(run.children),
        "calls": "" if run.calls else "none",
    }
    yield from (f"  {name}: {value}" for name, value in facts.items() if value)
    for number, call in enumerate(run.calls, start=1):
        note = f" ({call.note})" if call.note else ""
        yield f"  {number}. {call.tool}  call: {_OUTCOMES[call.status]}  undo: {call.undo}{note}"
        if call.undo not in SETTLED:
            payloads = {"input": call.input, "undo arguments": call.undo_arguments or b"not known"}
            yield from (f"     {name}: {data.decode(errors='replace')}" for name, data in payloads.items() if data)
            if call.status == CallStatus.UNKNOWN:
                yield f"     call key: {call.call_key}"
            yield f"     undo key: {call.undo_key}"


def _records(workflow: str | None, kafka: str | None) -> Iterator[LedgerRecord]:
    if workflow is None:
        settings = kafka_settings(kafka)
        yield from map(LedgerRecord.from_record, read_topics(settings, [settings.topics.ledger]))
        return
    with open_backend(kafka, any_offsets=True) as backend:
        yield from backend.ledger_records(workflow)


def _line(record: LedgerRecord) -> str:
    event = record.fact
    at = format_timestamp(record.appended_at_ms)
    who, what = describe_ledger_event(event, {}) if event is not None else ("", f"UNREADABLE: {record.unreadable}")
    return f"{record.partition}:{record.offset}  {at}  {record.key}  {who}  {what}"


def _document(record: LedgerRecord, payloads: bool) -> dict[str, Any]:
    document: dict[str, Any] = {
        "partition": record.partition,
        "offset": record.offset,
        "appended_at_ms": record.appended_at_ms,
        "key": record.key,
        "headers": record.headers,
    }
    if record.fact is None:
        return {**document, "unreadable": record.unreadable, "bytes": record.value.hex()}
    shown = {f.name: getattr(record.fact, f.name) for f in dataclasses.fields(record.fact)}
    if not payloads:
        shown = {n: {"bytes": len(v)} if isinstance(v, bytes) else v for n, v in shown.items()}
    return {**document, "type": record.type, "fact": to_json(shown)}
