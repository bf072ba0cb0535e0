"""Prints a rewind as a preview, as progress or as a report, and the commands to run next."""

from __future__ import annotations

from collections.abc import Sequence

from amends.console.cli.output import follow_up, format_timestamp, show_fields, show_table, show_text, show_title
from amends.console.client.impact_text import describe_totals, format_amounts, show_impact, show_tools
from amends.console.client.interface import Rewinds
from amends.console.rewind.labels import MEMBERS, label_status
from amends.console.rewind.model import Member, MemberQuery, MemberStatus, Rewind, RewindStatus, SkipCause
from amends.schemas.text import escape_line, format_count

ROWS_MAX = 10
UNKNOWN_IDS_MAX = 100


def describe_selection(rewind: Rewind) -> str:
    chosen = rewind.selection
    since, before = (format_timestamp(at and max(at, 1))[:19] for at in (chosen.since_ms, chosen.before_ms))
    parts = {
        "agent {}": chosen.agent,
        "tenant {}": chosen.tenant,
        "tool {}": chosen.tool,
        "release {}": chosen.release,
        "{}": rewind.ids_count and format_count(rewind.ids_count, "listed id"),
        "started from {} UTC": since,
        "started before {} UTC": before,
    }
    default = "not recorded" if rewind.is_interrupted else "the whole ledger"
    return ", ".join(text.format(value) for text, value in parts.items() if value) or default


def describe_progress(rewind: Rewind) -> str:
    counts = ((status, rewind.states.get(status.value)) for status in MemberStatus)
    words = {MemberStatus.NEEDS_CHECK: "to check"}
    return ", ".join(f"{count:,} {words.get(status, status.replace('-', ' '))}" for status, count in counts if count)


def show_members(members: Sequence[Member]) -> None:
    rows = (
        (
            *(each.workflow_id, each.status.value, each.agent, format_timestamp(each.started_at_ms)[:19]),
            len(each.children) or "",
            each.impact.to_undo.calls + each.impact.cannot_undo.calls or "",
            format_amounts(each.impact.to_undo.amounts),
            _explain(each),
        )
        for each in members
    )
    columns = ["workflow", "status", "agent", "started (UTC)", "children", "calls", "amount", "note"]
    show_table(columns, rows, none="no matching workflows")


def _explain(member: Member) -> str:
    incidents = ", ".join(each[:8] for each in member.incidents)
    later = ", ".join(f"{each.workflow_id} ({each.resource})" for each in member.later)
    return " ".join(filter(None, (member.note, incidents and f"Incidents: {incidents}.", later and f"Later: {later}.")))


def show_rewind(rewinds: Rewinds, rewind: Rewind, kafka: str | None, console_url: str) -> None:
    """Print the preview of a rewind that has not started, and otherwise its results so far."""

    def show_some(title: str, query: MemberQuery, options: str) -> None:
        page = rewinds.members(rewind.id, query, limit=ROWS_MAX)
        if page.rows:
            show_title(title)
            show_members(page.rows)
        if more := (page.total or 0) - len(page.rows):
            show_text(f"... and {more:,} more: {follow_up('rewind workflows', rewind.id, kafka)} {options}")

    def show_status(title: str, status: MemberStatus) -> None:
        if rewind.states.get(status.value):
            show_some(title, MemberQuery(status), f"--status {status.value}")

    show_fields(
        [
            ("rewind", f"{rewind.id} (version {rewind.version})"),
            ("page", console_url and f"{console_url}/rewinds/{rewind.id}"),
            ("status", label_status(rewind)[0].lower()),
            ("selection", describe_selection(rewind)),
            ("workflows", describe_progress(rewind)),
            ("children", rewind.children or ""),
            ("started by", rewind.started_by),
            ("confirmed by", rewind.confirmed_by),
            ("reason", rewind.reason),
            ("irreversible calls", "accepted as losses" if rewind.accepts_irreversible else ""),
            ("pauses after", rewind.limit and format_count(rewind.limit, "workflow")),
            ("needs two people", "" if rewind.started_at_ms else rewind.second_person),
        ]
    )
    if rewind.is_interrupted:
        show_fields([("requested", format_amounts(rewind.begun.amounts))])
    elif rewind.started_at_ms:
        title = f"Undone: {describe_totals(rewind.undone)}. Still in effect: {describe_totals(rewind.remaining)}"
        show_tools(title, rewind.results, fate_column="outcome")
        for status in (MemberStatus.STUCK, MemberStatus.NEEDS_CHECK, MemberStatus.PARTLY_UNDONE):
            show_status(MEMBERS[status][0], status)
    else:
        show_status("Workflows, in the order of their rollbacks", MemberStatus.READY)
        show_impact(rewind.impact)
        if rewind.with_later:
            title = "Later workflows used the same resources. These undos may fail, or take back their work"
            show_some(title, MemberQuery(MemberStatus.READY, with_later=True), "--status ready --with-later")
    if rewind.count and rewind.warning:
        show_text(f"\n{escape_line(rewind.warning)}")
    show_status("Left out", MemberStatus.LEFT_OUT)
    _show_reach(rewinds, rewind, kafka)
    for obstacle in rewind.obstacles:
        show_text(f"\nWarning: {escape_line(obstacle)}")
    show_text(f"\n{escape_line(rewind.message)}")


def _show_reach(rewinds: Rewinds, rewind: Rewind, kafka: str | None) -> None:
    if rewind.skipped:
        show_title("Skipped")
    for each in rewind.skipped:
        names = each.examples
        if each.cause is SkipCause.UNKNOWN_ID and each.count > len(names):
            page = rewinds.members(rewind.id, MemberQuery(cause=each.cause), limit=UNKNOWN_IDS_MAX)
            names = tuple(member.workflow_id for member in page.rows)
        show_text(f"- {format_count(each.count, 'workflow')}: {escape_line(each.text)}")
        show_text(f"  {escape_line(', '.join(names))}")
        if more := each.count - len(names):
            show_text(f"  ... and {more:,} more: {follow_up('rewind workflows', rewind.id, kafka)} --status skipped")
    if rewind.notices:
        show_title("The selection may not reach everything")
    for notice in rewind.notices:
        show_text(f"- {escape_line(notice)}")


def show_next_commands(rewind: Rewind, kafka: str | None, console_url: str) -> None:
    report = ("Save the report", "report", "--output report.csv")
    terms = "--accept-irreversible" if rewind.accepts_irreversible else ""
    steps = {
        RewindStatus.PREVIEW: [("Leave some out", "leave-out", "WORKFLOW..."), ("Start it", "start", "--reason TEXT")],
        RewindStatus.NEEDS_SECOND: [("The second operator runs", "start", terms), ("Withdraw it", "stop", "")],
        RewindStatus.RUNNING: [("Follow it", "follow", ""), ("Pause it", "pause", "")],
        RewindStatus.PAUSED: [("Continue it", "continue", ""), ("End it here", "stop", "")],
    }.get(rewind.status, [report])
    if rewind.is_interrupted:
        steps = [("Dismiss it", "stop", "")]
    for label, command, options in steps if rewind.count else ():
        show_text(f"{label}: {follow_up(f'rewind {command}', rewind.id, kafka)} {options}".rstrip())
    if rewind.status is RewindStatus.NEEDS_SECOND:
        show_text(
            "If the console has a login, they confirm on the rewind's page instead: an API token is not a person."
            if console_url
            else "Without a console, they run it in this directory, with --by NAME. That name is not verified."
        )
