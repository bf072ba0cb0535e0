"""The steps that the rewind commands share: find a rewind, confirm it, follow it, and choose the exit code."""

from __future__ import annotations

import time
from collections.abc import Callable, Iterator
from contextlib import contextmanager
from pathlib import Path

import typer

from amends.console.actions.leases import UnknownBulk
from amends.console.cli.exit_codes import (
    FAILED,
    INTERRUPTED,
    NEEDS_ATTENTION,
    NOT_FOUND,
    OK,
    USAGE,
    Stop,
    require_single_match,
)
from amends.console.cli.output import follow_up, show_json, show_note
from amends.console.client.backend import open_backend
from amends.console.client.decide import confirm
from amends.console.client.impact_text import describe_totals
from amends.console.client.interface import Backend, Rewinds
from amends.console.commands.rewind.output import describe_progress, show_next_commands, show_rewind
from amends.console.decisions.incidents import Refused
from amends.console.decisions.planning.plan import Conflict
from amends.console.rewind.model import MemberStatus, Rewind, RewindStatus, SkipCause
from amends.console.store import StoreError
from amends.schemas._record import Record
from amends.schemas.text import format_count

PROGRESS_EVERY_S = 1
STALLED_AFTER_S = 60
OUTAGE_MAX_S = 300
"""How long a command waits for a console that does not answer, such as during a restart."""

_NO_UNDO_OUTSTANDING = frozenset(
    {SkipCause.ROLLED_BACK, SkipCause.NO_EFFECTS, SkipCause.NOT_MATCHED, SkipCause.EARLIER_RUN}
    | {SkipCause.STARTED_EARLIER}
)
"""A workflow that is skipped for one of these causes was not asked for, or has nothing to undo."""


def find_exit_code(rewind: Rewind) -> int:
    """Return 0 only if all that was asked for has been undone, apart from what an operator has left out."""
    if not rewind.count:
        is_unknown = sum(rewind.states.values()) == sum(
            s.count for s in rewind.skipped if s.cause is SkipCause.UNKNOWN_ID
        )
        return NOT_FOUND if is_unknown else NEEDS_ATTENTION
    is_complete = (
        rewind.status is RewindStatus.FINISHED
        and not rewind.remaining.calls
        and not rewind.notices  # for example, the period begins before the ledger does
        and not rewind.states.get(MemberStatus.PARTLY_UNDONE.value)
        and not rewind.states.get(MemberStatus.NEEDS_CHECK.value)
        and all(each.cause in _NO_UNDO_OUTSTANDING for each in rewind.skipped)
    )
    return OK if is_complete else NEEDS_ATTENTION


class RewindSession(Record):
    """One command's access to rewinds. `kafka` is the value of `--kafka`. Methods raise Stop."""

    backend: Backend
    rewinds: Rewinds
    kafka: str | None
    as_json: bool

    def find(self, wanted: str) -> Rewind:
        """Return the rewind whose id is or starts with `wanted`."""
        found = {each.id: each for each in self.rewinds.recent() if wanted and each.id.startswith(wanted)}
        if not found and wanted.isalnum():
            try:
                return self.rewinds.get(wanted)  # it may be older than those that are listed
            except UnknownBulk:
                pass
        where = self.backend.console_url or "this directory's .amends, where rewinds without a console are kept"
        return require_single_match(found, wanted, "rewinds", none=f"there is no rewind {wanted!r} in {where}")

    def show(self, rewind: Rewind) -> None:
        if self.as_json:
            show_json(rewind)
        else:
            show_rewind(self.rewinds, rewind, self.kafka, self.backend.console_url)
            show_next_commands(rewind, self.kafka, self.backend.console_url)

    def end(self, rewind: Rewind) -> None:
        """Show a rewind, and exit with its code."""
        self.show(rewind)
        if code := find_exit_code(rewind):
            is_finished = rewind.status is RewindStatus.FINISHED
            raise Stop("some of what was selected was out of reach or remains in effect" if is_finished else "", code)

    def ask(self, rewind: Rewind, limit: int | None, *, yes: bool) -> None:
        """Show a preview, or a paused rewind, and ask whether to go ahead."""
        if not self.as_json:
            show_rewind(self.rewinds, rewind, self.kafka, self.backend.console_url)
        ready = format_count(rewind.states.get(MemberStatus.READY.value, 0), "workflow")
        totals = describe_totals(rewind.remaining if rewind.started_at_ms else rewind.impact.to_undo)
        trial = "" if limit is None else f", pausing after {limit:,}"
        try:
            confirm(f"Rewind {ready} ({totals}){trial}? This cannot be taken back.", yes=yes)
        except typer.Abort:
            if not self.as_json:
                typer.echo()
                show_next_commands(rewind, self.kafka, self.backend.console_url)
            raise

    def run(self, rewind_id: str, by: str, begin: Callable[[], Rewind], wait_ms: float | None) -> None:
        """Start or continue a rewind with `begin`, follow it and exit with its code. Ctrl-C pauses it."""
        try:
            rewind = begin()
            if not rewind.is_idle:
                show_note(f"Rewind {rewind_id} is running. Ctrl-C pauses it.")
            rewind = self.follow(rewind, wait_ms)
        except KeyboardInterrupt:
            self.show(self._pause(rewind_id, by))
            raise Stop("interrupted", INTERRUPTED) from None
        if not self.backend.console_url:  # nothing runs it after this command
            if rewind.status is RewindStatus.RUNNING:
                show_note(
                    "Without a console, a rewind runs only while this command does, so it is paused in your name."
                )
            rewind = self._pause(rewind_id, by)
        if not self.as_json:
            typer.echo()
        self.end(rewind)

    def _pause(self, rewind_id: str, by: str) -> Rewind:
        try:
            rewind = self.rewinds.get(rewind_id)
            return self.rewinds.pause(rewind_id, by) if rewind.status is RewindStatus.RUNNING else rewind
        except Stop as stop:
            if stop.code == NEEDS_ATTENTION:  # it has just ended
                return self.rewinds.get(rewind_id)
            command = follow_up("rewind pause", rewind_id, self.kafka)
            raise Stop(f"the rewind has NOT been paused: {stop.message}. Try again with: {command}") from None

    def follow(self, rewind: Rewind, wait_ms: float | None) -> Rewind:
        """Print progress until nothing more happens without an operator, or until `wait_ms` is over."""
        began_at = answered_at = shown_at = time.monotonic()
        shown = ""
        while not rewind.is_idle and (wait_ms is None or time.monotonic() < began_at + wait_ms / 1000):
            try:
                rewind = self.rewinds.poll(rewind.id)
                answered_at = time.monotonic()
                line = f"{describe_progress(rewind)}. {rewind.message}"
            except Stop as stop:
                if stop.code != FAILED or time.monotonic() > answered_at + OUTAGE_MAX_S:
                    command = follow_up("rewind follow", rewind.id, self.kafka)
                    raise Stop(f"{stop.message}. The rewind may still be running: {command}", stop.code) from None
                line = f"Still trying: {stop.message}"
            quiet_s = time.monotonic() - shown_at
            if not rewind.is_idle and quiet_s >= (PROGRESS_EVERY_S if line != shown else STALLED_AFTER_S):
                hint = " No change for a minute: see `amends incidents list` and `amends doctor`." * (line == shown)
                show_note(line + hint)
                shown = line
                shown_at = time.monotonic()
        return rewind


@contextmanager
def open_session(kafka: str | None, *, as_json: bool = False) -> Iterator[RewindSession]:
    """Yield a session. The refusals of a local service end the command as those of a console do."""
    has_local_rewinds = any(Path(".amends").glob("rewinds-*.db"))
    try:
        with open_backend(kafka, dev_console=not has_local_rewinds) as backend, backend.open_rewinds() as rewinds:
            yield RewindSession(backend, rewinds, kafka, as_json)
    except Refused as refused:
        code = NOT_FOUND if isinstance(refused, UnknownBulk) else USAGE
        raise Stop(str(refused), NEEDS_ATTENTION if isinstance(refused, Conflict) else code) from None
    except StoreError as error:
        raise Stop(str(error)) from None
