"""The flow that takes work back: read, announce, check, read again, and confirm. No I/O.

Nothing changes before the first confirmation, and a repeated request goes on from wherever an earlier one has stopped.
"""

from __future__ import annotations

from amends.producers.model.effects import ReadClock
from amends.producers.model.error_messages import TURNED_PHASES
from amends.producers.undoing.calls import Finding
from amends.producers.undoing.checking import Checking
from amends.producers.undoing.decisions import Action, Checked, Refusal, decide_after_checks, decide_before_checks
from amends.producers.undoing.dry_checks import is_relied_on, may_have_disturbed
from amends.producers.undoing.exchange import LOOK_AGAIN_MS, Exchange
from amends.producers.undoing.receipts import Receipt
from amends.producers.undoing.work import Flow, RefusedError, Work, require_offer
from amends.schemas.attributes.jobs import REVOKED
from amends.schemas.attributes.undo_requests import AGAIN, CHECKS, EDITED, INTENT_OFFSET
from amends.schemas.commands import Phase, WorkflowEcho
from amends.schemas.rules.undo_requests import CONFIRM, INTEND, CallState

STOP_WAITS_MS = 2_000
"""How long a request waits for a running turn, which its user may have just stopped."""
INDEX_LAG_MS = 20


def receipt_flow(work: Work, steps: Flow[None]) -> Flow[Receipt]:
    """Run a flow on the work, and return the receipt with its refusal."""
    try:
        yield from steps
    except RefusedError as refused:
        return work.build_receipt(str(refused))
    return work.build_receipt()


class Undoing:
    """One request. Its flows raise RefusedError, LedgerUnavailable and LedgerUncertain."""

    def __init__(self, work: Work, began_ms: int) -> None:
        self._work = work
        self._request = work.request
        self._exchange = Exchange(work.request, began_ms)
        self._checking = Checking(work, self._exchange)

    def run(self) -> Flow[None]:
        work = self._work
        yield from self._read()
        if self._request.again and not (self._request.run or require_offer(work.own).thread):
            raise ValueError("pass run= with again=True, because a repeat of this request would undo the next run")
        while not (yield from self._prepare()):
            yield from self._exchange.pause(INDEX_LAG_MS, self._request.within_ms)
        tasks = list(work.tasks)
        refusal = ""
        for number, task in reversed(list(enumerate(tasks))):
            try:
                tasks[number] = ended = yield from self._confirm(task)
            except RefusedError:
                if task is work.tasks[-1]:
                    raise
                refusal = "unfinished"  # a newer turn has been undone
                break
            if ended.phase not in TURNED_PHASES:  # a message has withdrawn the intent, or a job has passed a pivot
                refusal = "busy" if task is work.tasks[-1] else "unfinished"
                break
            has_older_turn = task is not work.tasks[0]  # its undo must not pass this one
            if has_older_turn and ended.phase is not Phase.COMPENSATED:
                refusal = "unfinished"
                break
        try:
            yield from work.read_calls(tasks, is_confirmed=refusal != "busy")
        except RefusedError:
            if refusal == "busy":
                raise
            refusal = "unfinished"  # any other refusal would say that nothing has changed
        if refusal:
            raise RefusedError(refusal)
        is_cancelled = any(REVOKED in each.attributes for each in tasks if each.workflow_id == work.request.id)
        if self._request.again and is_cancelled:  # a late verdict must not bring back what was cancelled for good
            raise RefusedError("cancelled")

    def _read(self) -> Flow[None]:
        while True:
            try:
                return (yield from self._work.read())
            except RefusedError as refused:
                if str(refused) != "busy":
                    raise
            yield from self._exchange.pause(STOP_WAITS_MS // 10, min(STOP_WAITS_MS, self._request.within_ms))

    def _prepare(self) -> Flow[bool]:
        """Announce and check the undo. Return whether to confirm it, and not to begin again."""
        work = self._work
        findings: dict[str, Finding] = {}
        undoable = [each for each in work.calls if each.state is CallState.UNDOABLE]
        is_built_on = any(is_relied_on(call, kept) for call in undoable for kept in self._request.askers_calls)
        decision = decide_before_checks([each.phase for each in work.tasks], is_relied_on=is_built_on)
        if decision is Action.CHECK:
            checked, findings = yield from self._check_and_read()
            decision = decide_after_checks(checked)
        match decision:
            case Refusal(name):
                work.mark(findings)
                raise RefusedError(name)
            case Action.FOLLOW:
                yield from self._follow(next(each for each in work.tasks if each.phase is Phase.TURNED))
                yield from self._read()
            case Action.LET_JOB_WRITE:
                yield from self._exchange.pause(LOOK_AGAIN_MS, self._request.within_ms)
                yield from self._read()
        return decision is Action.CONFIRM

    def _check_and_read(self) -> Flow[tuple[Checked, dict[str, Finding]]]:
        """Have the work checked, and read what has become of it meanwhile. Also return the findings by step."""
        work = self._work
        phases = _list_phases(work)
        states = _list_states(work)
        kept = work.kept
        announced = {it.workflow_id: it for it in work.tasks if it.phase not in TURNED_PHASES}
        finished = {it.started.step_id for it in work.calls if it.outcome or not require_offer(it.task).is_running}
        findings = yield from self._checking.run(announced)

        # A message that joins the thread after this read finds the intents in its index.
        yield from self._read()
        while any(id in announced and it.folded_to < self._checking.intents[id] for id, it in work.listed.items()):
            yield from self._exchange.pause(INDEX_LAG_MS, self._request.within_ms)
            yield from self._read()
        newer = [it for it in work.calls if it.started.step_id not in finished]
        suspects = [it for it in work.calls if it.started.step_id in findings]
        checked = Checked(
            [each.refusal for each in findings.values()],
            has_other_tasks=_list_phases(work) != phases or work.kept != kept,
            has_other_calls=_list_states(work) != states,
            has_open_job=work.has_open_job,
            is_disturbed=bool(suspects) and all(may_have_disturbed(newer, each) for each in suspects),
            has_lost_checks=self._checking.has_lost_checks,
        )
        return checked, findings

    def _follow(self, task: WorkflowEcho) -> Flow[None]:
        """Wait for a rollback that has begun. The intent only subscribes to its status records."""
        offset = yield from self._exchange.write(task, INTEND, {CHECKS: "{}"})
        status = yield from self._exchange.await_status(task, offset, lambda it: not it.open_undos)
        if status.phase is Phase.TURNED:
            raise RefusedError("unfinished")

    def _confirm(self, task: WorkflowEcho) -> Flow[WorkflowEcho]:
        """Have a task rolled back, and return its status once that has ended or the time is up."""
        work = self._work
        offer = require_offer(task)
        is_same_message = offer.message and offer.message == require_offer(work.own).message
        is_asked_for = task in work.tries or is_same_message  # and not merely a later turn
        again = bool(self._request.again and is_asked_for)
        if task.phase is Phase.COMPENSATED and (yield ReadClock()).wall_ms >= offer.until_ms:
            may_run_again = REVOKED not in task.attributes
            if is_asked_for and may_run_again != again:
                raise RefusedError("expired")
            return task
        attributes = {INTENT_OFFSET: str(self._checking.intents.get(task.workflow_id, -1))}
        if again:
            attributes[AGAIN] = "true"
        elif self._request.later and task is work.own:
            attributes[EDITED] = "true"
        offset = yield from self._exchange.write(task, CONFIRM, attributes)
        status = yield from self._exchange.await_status(task, offset, lambda it: not it.open_undos)
        if status.workflow_offset != task.workflow_offset:
            raise RefusedError("replaced")
        if status.folded_to < offset:  # the rollback may yet begin
            raise RefusedError("unfinished")
        return status


def _list_phases(work: Work) -> list[tuple[str, Phase]]:
    return [(it.workflow_id, it.phase) for it in work.tasks]


def _list_states(work: Work) -> list[tuple[str, CallState]]:
    return [(it.started.step_id, it.state) for it in work.calls]
