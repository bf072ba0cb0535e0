"""A turn's receipt, and the tool with which its model answers "undo that"."""

from __future__ import annotations

from contextlib import suppress

from amends.common.wording import notes, notices
from amends.integrations.agents.conversation.task_calls import read_calls
from amends.integrations.agents.state.context import RunContext, position
from amends.producers import Receipt
from amends.producers.extension import clock, perform
from amends.producers.extension.model import Request, Undoing, Work, find_tries, has_changes
from amends.schemas.attributes.chats import ROLLED_BACK_AT
from amends.schemas.attributes.undo_requests import UNDONE_BY
from amends.schemas.commands import Phase, StatusRecord
from amends.schemas.rules.interrupted_turns import is_answered
from amends.tools import read_only
from amends.tools.definition.durations import duration_ms
from amends.tools.errors import LedgerUnavailable

_MODEL = "model"


@read_only("amends.undo_last_request")
def undo_last_request() -> str:
    """Undo all that was changed for the user's last request. Call it first, and only if the user asks for that."""
    inner, _ = position.get()
    if inner is None or (run := inner.root).undo_gate is None or run.earlier is None or run.is_ahead:
        return notes.UNDO_UNAVAILABLE
    tasks = run.earlier.work.list_before_request()
    if _was_stopped_without_changes(tasks):  # the user means the turn that she has stopped
        run.notice.receipt = notices.NOTHING_LEFT
        return notices.NOTHING_LEFT
    if (last := _find_last_change(tasks)) is None:
        return notes.NOTHING_TO_UNDO
    if last.phase is Phase.COMPENSATED:
        run.notice.receipt = run.notice.receipt or notices.UNDONE_BEFORE
        return notices.UNDONE_BEFORE
    runtime = run.settings.find_runtime()
    assert runtime is not None
    within_ms = duration_ms(run.settings.report_within)
    receipt = Receipt(last.workflow_id, refusal="busy")
    with run.undo_gate.alone(within_ms) as is_alone:
        if is_alone and (own := _read_status(run)):
            request = Request(last.workflow_id, run.find_thread_key(), by=_MODEL, within_ms=within_ms)
            work = Work(request._replace(asker=own.workflow_id, askers_calls=read_calls(runtime.ledger, own)))
            try:
                receipt = perform(work, Undoing(work, clock.elapsed_ms()).run(), runtime)
            finally:  # the turn's next side effect waits for a slow undo, and replays no undone call
                run.earlier.put_off.update(task.workflow_id for task in work.tasks)
    run.notice.receipt = receipt.text()
    if not receipt.refusal:
        run.notice.kept = []
    return notes.UNDO_RESULT.format(receipt)


def _was_stopped_without_changes(tasks: list[StatusRecord]) -> bool:
    """Return whether the last request has no answer, and none of its tries has changed anything."""
    if not tasks or is_answered(tasks[-1]):
        return False
    return not any(has_changes(each) for each in find_tries(tasks[-1], tasks))


def _find_last_change(tasks: list[StatusRecord]) -> StatusRecord | None:
    """Return the turn that "undo that" means.

    A turn that is undone counts too, or a repeat of the message would undo the one before it. But once the user has
    read "Undone" in the answer to her "undo that", or has gone on after an Undo button, the next one goes further back.
    """
    changes = [each for each in tasks if has_changes(each)]
    answered = [find_tries(each, tasks) for each in tasks if is_answered(each)]
    reported = [each for each in changes if any(_knows_of_undo(tries, each) for tries in answered)]
    if changes and changes[-1] in reported:
        known_ms = max(each.timestamp_ms for each in reported)
        changes = [each for each in changes if each.phase is not Phase.COMPENSATED or each.timestamp_ms > known_ms]
    return changes[-1] if changes else None


def _knows_of_undo(tries: list[StatusRecord], task: StatusRecord) -> bool:
    """Return whether an answered turn has seen its own undo of a task finish, or has followed the application's."""
    if task.phase is not Phase.COMPENSATED or UNDONE_BY not in task.attributes:
        return False
    began_ms = min(each.started_at_ms for each in tries)
    if task.attributes[UNDONE_BY] != f"application:{_MODEL}":
        return task.timestamp_ms < began_ms
    return began_ms <= int(task.attributes[ROLLED_BACK_AT]) and task.timestamp_ms <= tries[0].timestamp_ms


def find_receipt(run: RunContext) -> Receipt | None:
    """Return the receipt of a turn that has ended. Blocks, but an ordinary turn's needs no round trip."""
    if (own := _read_status(run)) is None:
        return None
    work = Work(Request(own.workflow_id), run.calls.journal.starts.values())
    with suppress(LedgerUnavailable):
        return perform(work, work.read() if run.continued.text else work.read_calls([own]), run.settings.find_runtime())
    return None


def _read_status(run: RunContext) -> StatusRecord | None:
    """Return the run's status as it has last heard it."""
    if not run.has_started or (it := run.calls.status) is None:
        return None
    return StatusRecord(run.workflow.id, it.workflow_offset, it.epoch, it.phase, it.folded_to, attributes=it.attributes)
