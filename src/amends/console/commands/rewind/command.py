"""`amends rewind`, and the subcommands that act on an existing preview or rewind."""

from __future__ import annotations

import functools
import sys
from dataclasses import replace
from pathlib import Path
from typing import Annotated

import typer

from amends.console.cli.exit_codes import NEEDS_ATTENTION, USAGE, Stop
from amends.console.cli.filters import ANY_SPELLING
from amends.console.cli.options import AsJson, Kafka, Limit, duration_ms, since_ms
from amends.console.cli.output import format_timestamp, show_csv_file, show_json, show_note, show_table
from amends.console.client.decide import confirm
from amends.console.client.impact_text import format_amounts
from amends.console.client.interface import Listing
from amends.console.client.messages import PAGE_MAX, NameKind
from amends.console.commands.actions.single import OptionalReason, require_reason_unless
from amends.console.commands.rewind.output import describe_progress, describe_selection, show_members
from amends.console.commands.rewind.session import RewindSession, open_session
from amends.console.operations.write_decision import By, Yes
from amends.console.rewind.labels import label_status
from amends.console.rewind.model import MemberQuery, MemberStatus, Rewind, RewindStatus, Selection
from amends.schemas.inputs.id_files import ID_FILE_BYTES_MAX, parse_id_file
from amends.schemas.inputs.text_files import UnreadableFileError, read_bytes

app = typer.Typer(no_args_is_help=True)

RewindId = Annotated[str, typer.Argument(metavar="REWIND", help="The rewind's id, or a prefix of it.")]
Trial = Annotated[int | None, typer.Option("--try", min=1, max=10**9, metavar="N", help="Pause after N workflows.")]
Wait = Annotated[
    str | None,
    typer.Option("--wait", metavar="TIME", help="Stop following after this time. Only a console then runs it on."),
]
Accept = Annotated[
    bool, typer.Option("--accept-irreversible", help="Record irreversible calls as accepted losses, without incidents.")
]
_LATER = "Leave out the workflows whose resources a later workflow has used."
_PARTIAL = "Leave out the workflows with a call that cannot be undone."
_ID_FILE = "A file with one workflow id on each line, or a CSV file with a workflow_id column. - is standard input."


@app.callback(invoke_without_command=True, subcommand_metavar="[COMMAND [ARGS]...]")
def rewind(
    context: typer.Context,
    agent: Annotated[str | None, typer.Option("--agent", help="Only workflows that this agent ran.")] = None,
    tenant: Annotated[str | None, typer.Option("--tenant", help="Only this tenant's workflows.")] = None,
    tool: Annotated[
        str | None, typer.Option("--tool", help="Only workflows that called this tool. All their calls are undone.")
    ] = None,
    release: Annotated[str | None, typer.Option("--release", help="Only workflows with this release label.")] = None,
    since: Annotated[
        str | None,
        typer.Option(
            "--since", metavar="AGE|DATE", help="Started from this time on: 2h, 3d or 2026-11-30T12:00 (UTC)."
        ),
    ] = None,
    until: Annotated[
        str | None, typer.Option("--until", metavar="AGE|DATE", help="Started before this time. A date means 00:00.")
    ] = None,
    ids: Annotated[str | None, typer.Option("--ids", metavar="FILE", help=_ID_FILE)] = None,
    left_out: Annotated[
        list[str] | None, typer.Option("--leave-out", metavar="WORKFLOW", help="Leave it out. May be repeated.")
    ] = None,
    later: Annotated[bool, typer.Option("--leave-out-later", help=_LATER)] = False,
    partial: Annotated[bool, typer.Option("--leave-out-partial", help=_PARTIAL)] = False,
    trial: Trial = None,
    accept: Accept = False,
    reason: OptionalReason = "",
    wait: Wait = None,
    by: By = None,
    dry_run: Annotated[bool, typer.Option("--dry-run", help="Only make the preview. It can be started later.")] = False,
    yes: Yes = False,
    as_json: AsJson = False,
    kafka: Kafka = None,
) -> None:
    """Take back the workflows of a period, including successful ones.

    Select them with --since, --ids or both, and any other filters. The command shows what would be undone, asks for
    confirmation and follows the progress. Ctrl-C pauses the rewind; rollbacks that have begun go on.

    With AMENDS_CONSOLE__URL, the console runs the rewind. Otherwise it is kept under .amends in the working directory,
    and runs only while the command does.

    Exit codes: 0 everything selected was undone or left out, 3 nothing matches, 4 something remains (paused, stuck,
    out of reach, irreversible, or awaiting a second operator), 130 interrupted.
    """
    if context.invoked_subcommand is not None:
        if any(value not in (None, False, "", (), []) for value in context.params.values()):  # such as --dry-run
            raise Stop(f"options must come after `{context.invoked_subcommand}`. Nothing was done", USAGE)
        return
    if since is None and ids is None:
        raise Stop("a rewind needs a period or a list of workflows: give --since, --ids or both", USAGE)
    if ids == "-" and not (yes or dry_run):
        raise Stop("with --ids -, no confirmation can be read: add --dry-run or --yes", USAGE)
    require_reason_unless(reason, dry_run)
    period = (since_ms(since), since_ms(until, "--until"))
    wait_ms = _parse_wait(wait)
    selection = Selection(agent, tenant, tool, release, *period, _read_ids(ids))
    with open_session(kafka, as_json=as_json) as session:
        person = session.backend.acting_name(by)
        found = session.rewinds.preview(selection, person)
        if found.count and (left_out or later or partial):
            found = session.rewinds.leave_out(
                found.id, person, workflow_ids=left_out or (), with_later=later, cannot_undo=partial
            )
        if not found.states and session.backend.console_url:  # only a console knows the names of old workflows
            for kind, given in ((NameKind.AGENT, agent), (NameKind.TOOL, tool)):
                if (known := session.backend.spelling(kind, given)) != given:
                    show_note(f"The {kind.value} is spelt {known!r}.")
        if not found.count:
            session.end(found)
        elif dry_run:
            session.show(found)
        else:
            _start(session, found, person, reason, trial, wait_ms, accept=accept, yes=yes)


def _start(
    session: RewindSession,
    seen: Rewind,
    by: str,
    reason: str,
    trial: int | None,
    wait_ms: float | None,
    *,
    accept: bool,
    yes: bool,
) -> None:
    session.ask(
        replace(seen, accepts_irreversible=accept) if seen.status is RewindStatus.PREVIEW else seen, trial, yes=yes
    )
    start = functools.partial(
        session.rewinds.start, seen.id, seen.version, by, reason, limit=trial, accept_irreversible=accept
    )
    session.run(seen.id, by, start, wait_ms)


def _parse_wait(wait: str | None) -> float | None:
    return None if wait is None else duration_ms("--wait", wait)


def _read_ids(path: str | None) -> tuple[str, ...]:
    if path is None:
        return ()
    try:
        data = sys.stdin.buffer.read(ID_FILE_BYTES_MAX + 1) if path == "-" else read_bytes(path, ID_FILE_BYTES_MAX)
        found = parse_id_file(data, "on standard input" if path == "-" else path)
    except UnreadableFileError as error:
        raise Stop(str(error), USAGE) from None
    for note in found.notes:
        show_note(note)
    return found.ids


@app.command("list")
def list_rewinds(limit: Limit = 100, as_json: AsJson = False, kafka: Kafka = None) -> None:
    """List rewinds and previews, newest first."""
    with open_session(kafka) as session:
        found = Listing.first(session.rewinds.recent(), limit).shown()
    if as_json:
        show_json(found)
        return
    rows = (
        (
            *(each.id, label_status(each)[0].lower(), format_timestamp(each.created_at_ms)[:19]),
            *(each.started_by or each.created_by, describe_selection(each), describe_progress(each)),
            format_amounts(each.impact.to_undo.amounts),
        )
        for each in found
    )
    show_table(["rewind", "status", "created (UTC)", "by", "selection", "workflows", "amount"], rows, none="no rewinds")


@app.command("show")
def show(rewind_id: RewindId, as_json: AsJson = False, kafka: Kafka = None) -> None:
    """Show a preview, or what a rewind has undone so far."""
    with open_session(kafka, as_json=as_json) as session:
        session.show(session.find(rewind_id))


@app.command("workflows", context_settings=ANY_SPELLING)
def list_members(
    rewind_id: RewindId,
    status: Annotated[MemberStatus | None, typer.Option("--status", help="Only those with this status.")] = None,
    with_later: Annotated[
        bool, typer.Option("--with-later", help="Only those whose resources a later workflow has used.")
    ] = False,
    cannot_undo: Annotated[
        bool, typer.Option("--cannot-undo", help="Only those with a call that cannot be undone.")
    ] = False,
    limit: Limit = 100,
    as_json: AsJson = False,
    kafka: Kafka = None,
) -> None:
    """List a rewind's workflows in the order of their rollbacks."""
    query = MemberQuery(status, with_later=with_later, cannot_undo=cannot_undo)
    with open_session(kafka) as session:
        whole_id = session.find(rewind_id).id
        page = session.rewinds.members(whole_id, query, None, min(limit, PAGE_MAX))
        rows = list(page.rows)
        while page.next and len(rows) < limit:
            page = session.rewinds.members(whole_id, query, page.next, min(limit - len(rows), PAGE_MAX))
            rows += page.rows
    (show_json if as_json else show_members)(Listing(rows, page.total).shown())


@app.command("leave-out")
def leave_out(
    rewind_id: RewindId,
    workflow_ids: Annotated[list[str] | None, typer.Argument(metavar="[WORKFLOW]...", help="Whole ids.")] = None,
    file: Annotated[str | None, typer.Option("--file", metavar="FILE", help=_ID_FILE)] = None,
    put_back: Annotated[bool, typer.Option("--put-back", help="Put the named workflows back instead.")] = False,
    later: Annotated[bool, typer.Option("--later", help=_LATER)] = False,
    partial: Annotated[bool, typer.Option("--partial", help=_PARTIAL)] = False,
    by: By = None,
    as_json: AsJson = False,
    kafka: Kafka = None,
) -> None:
    """Leave workflows out of a preview, and show it again."""
    named = (*(workflow_ids or ()), *_read_ids(file))
    if not (named or later or partial) or (put_back and (later or partial)):
        raise Stop("give workflow ids, --file, --later or --partial. --put-back takes only ids or --file", USAGE)
    with open_session(kafka, as_json=as_json) as session:
        found = session.rewinds.leave_out(
            *(session.find(rewind_id).id, session.backend.acting_name(by)),
            workflow_ids=() if put_back else named,
            put_back=named if put_back else (),
            with_later=later,
            cannot_undo=partial,
        )
        session.show(found)


@app.command("start")
def start(
    rewind_id: RewindId,
    reason: Annotated[str, typer.Option("--reason", help="The reason to record. The second operator needs none.")] = "",
    version: Annotated[
        int | None, typer.Option("--version", help="Start only if the preview still has this version.")
    ] = None,
    trial: Trial = None,
    accept: Accept = False,
    wait: Wait = None,
    by: By = None,
    yes: Yes = False,
    as_json: AsJson = False,
    kafka: Kafka = None,
) -> None:
    """Start a preview, or confirm it as the second operator, and follow it.

    Ctrl-C pauses the rewind. The exit codes are those of `amends rewind`.
    """
    wait_ms = _parse_wait(wait)
    with open_session(kafka, as_json=as_json) as session:
        found = session.find(rewind_id)
        if version not in (None, found.version):
            raise Stop(f"the preview has changed, and now has version {found.version}. Review it", NEEDS_ATTENTION)
        if found.count and found.status in (RewindStatus.PREVIEW, RewindStatus.NEEDS_SECOND):
            require_reason_unless(reason, found.status is RewindStatus.NEEDS_SECOND)
            _start(session, found, session.backend.acting_name(by), reason, trial, wait_ms, accept=accept, yes=yes)
        else:
            show_note("Nothing was started by this command.")
            session.end(found)


@app.command("follow")
def follow(rewind_id: RewindId, wait: Wait = None, as_json: AsJson = False, kafka: Kafka = None) -> None:
    """Wait until a rewind ends or needs an operator.

    Ctrl-C leaves the rewind as it is. The exit codes are those of `amends rewind`.
    """
    wait_ms = _parse_wait(wait)
    with open_session(kafka, as_json=as_json) as session:
        session.end(session.follow(session.find(rewind_id), wait_ms))


@app.command("pause")
def pause(rewind_id: RewindId, by: By = None, as_json: AsJson = False, kafka: Kafka = None) -> None:
    """Begin no more rollbacks until the rewind is continued."""
    with open_session(kafka, as_json=as_json) as session:
        session.show(session.rewinds.pause(session.find(rewind_id).id, session.backend.acting_name(by)))


@app.command("continue")
def resume(
    rewind_id: RewindId,
    trial: Trial = None,
    wait: Wait = None,
    by: By = None,
    yes: Yes = False,
    as_json: AsJson = False,
    kafka: Kafka = None,
) -> None:
    """Continue a paused rewind, and follow it.

    Ctrl-C pauses it again. The exit codes are those of `amends rewind`.
    """
    wait_ms = _parse_wait(wait)
    with open_session(kafka, as_json=as_json) as session:
        found = session.find(rewind_id)
        person = session.backend.acting_name(by)
        if found.status is RewindStatus.RUNNING:
            if trial is not None:
                raise Stop("the rewind is running, so --try would not limit it: pause it first", NEEDS_ATTENTION)
            session.run(found.id, person, lambda: found, wait_ms)  # a pause in the meantime must hold
            return
        if found.status is RewindStatus.PAUSED:
            session.ask(found, trial, yes=yes)
        session.run(found.id, person, lambda: session.rewinds.resume(found.id, person, limit=trial), wait_ms)


@app.command("stop")
def stop(rewind_id: RewindId, by: By = None, yes: Yes = False, as_json: AsJson = False, kafka: Kafka = None) -> None:
    """End a rewind permanently. Rollbacks that have begun go on."""
    with open_session(kafka, as_json=as_json) as session:
        found = session.find(rewind_id)
        if sys.stdin.isatty():  # a script's emergency stop must not wait for an answer
            confirm(f"A stopped rewind cannot be continued, unlike a paused one. Stop {found.id}?", yes=yes)
        session.show(session.rewinds.stop(found.id, session.backend.acting_name(by)))


@app.command("report")
def report(
    rewind_id: RewindId,
    output: Annotated[Path | None, typer.Option("--output", help="Write to this file, not to standard output.")] = None,
    kafka: Kafka = None,
) -> None:
    """Write what was undone, what remains and why, as CSV."""
    with open_session(kafka) as session:
        found = session.find(rewind_id)
        content = session.rewinds.report_csv(found.id)
    if found.status is not RewindStatus.FINISHED:
        show_note(f"The rewind has not finished. {found.message}")
    if output is None:
        show_csv_file(content)
        return
    try:
        output.write_bytes(content)
    except OSError as error:
        raise Stop(f"cannot write {output}: {error.strerror}") from None
