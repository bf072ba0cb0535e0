"""The flow that takes work back: read, announce, check, read again, and confirm. No I/O.

Nothing changes before the processor accepts the confirmation. After that the flow only waits, so its process may die.
"""

from __future__ import annotations

from collections import defaultdict
from collections.abc import Sequence

from amends.producers.model.effects import ReadClock
from amends.producers.model.error_messages import ROLLBACK_PHASES
from amends.producers.undoing.calls import Finding
from amends.producers.undoing.checking import Checking
from amends.producers.undoing.decisions import Action, Checked, Refusal, decide_after_checks, decide_before_checks
from amends.producers.undoing.dry_checks import is_relied_on, may_have_disturbed
from amends.producers.undoing.exchange import LOOK_AGAIN_MS, POLL_MS, Acceptance, Exchange
from amends.producers.undoing.receipts import Receipt
from amends.producers.undoing.turns import Flow
from amends.producers.undoing.work import RefusedError, RunningError, Work, require_offer
from amends.schemas.attributes.jobs import REVOKED
from amends.schemas.attributes.undo_requests import AGAIN, CHECKS, EDITED, INTENT_OFFSET, OLDER_TASKS
from amends.schemas.commands import Phase, StatusRecord
from amends.schemas.rules.undo_requests import CONFIRM, INTEND, OLDER_TASKS_JSON, CallState, OlderTask
from amends.tools.errors import LedgerUnavailable, LedgerUncertain

STOP_WAITS_MS = 2_000
"""How long a request waits for a later turn that is running, which its user may have just stopped."""
INDEX_LAG_MS = 20
TOOLS_LENGTH_MAX = 100
"""How many characters name the tools of an older task, so that a thousand tasks fit into one event."""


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
        try:
            yield from self._run()
        except (LedgerUnavailable, LedgerUncertain) as error:
            failure = self._exchange.explain(error)
            error.what_to_do = ""  # it may say that nothing was done, and a traceback shows it
            raise failure from error

    def _run(self) -> Flow[None]:
        work = self._work
        yield from self._read()
        if self._request.again and not (self._request.run or require_offer(work.own).thread):
            raise ValueError("pass run= with again=True, because a repeat of this request would undo the next run")
        while not (yield from self._prepare()):
            yield from self._exchange.pause(INDEX_LAG_MS, self._request.within_ms)
        yield from self._check_repeat()
        in_effect = [each for each in reversed(work.tasks) if each.phase not in ROLLBACK_PHASES]
        if in_effect:
            yield from self._have_accepted(*in_effect)
        self._exchange.acceptance = Acceptance.ACCEPTED
        tasks: list[StatusRecord] = []
        try:
            for task in reversed(work.tasks):
                tasks.insert(0, (yield from self._await_end(task)))
            yield from work.read_calls(tasks, is_confirmed=True)
        except RefusedError:
            if in_effect:  # any other refusal would say that nothing has changed
                raise RefusedError("unfinished") from None
            raise
        if any(each.phase not in ROLLBACK_PHASES for each in tasks):
            raise RefusedError("unfinished")
        is_cancelled = any(REVOKED in each.attributes for each in tasks if each.workflow_id == work.request.id)
        if self._request.again and is_cancelled:  # a late verdict must not bring back what was cancelled for good
            raise RefusedError("cancelled")

    def _read(self) -> Flow[None]:
        while True:
            try:
                return (yield from self._work.read())
            except RunningError as running:
                yield from self._exchange.await_offer(running.task)
            except RefusedError as refused:
                if str(refused) != "busy":
                    raise
                yield from self._exchange.pause(POLL_MS, min(STOP_WAITS_MS, self._request.within_ms))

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
        announced = {it.workflow_id: it for it in work.tasks if it.phase not in ROLLBACK_PHASES}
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

    def _follow(self, task: StatusRecord) -> Flow[None]:
        """Wait for a rollback that has begun. The intent only subscribes to its status records."""
        offset = yield from self._exchange.write(task, INTEND, {CHECKS: "{}"})
        status = yield from self._exchange.await_status(task, offset, lambda it: not it.open_undos)
        if status.phase is Phase.TURNED:
            raise RefusedError("unfinished")

    def _check_repeat(self) -> Flow[None]:
        """Refuse if it is too late to change whether undone work may run again."""
        for task in self._work.tasks:
            may_run_again = REVOKED not in task.attributes
            if self._is_asked_for(task) and may_run_again != self._request.again and (yield from _is_over(task)):
                raise RefusedError("expired")

    def _have_accepted(self, newest: StatusRecord, *older: StatusRecord) -> Flow[None]:
        """Write the one confirmation that decides the request, and refuse unless the processor accepts it."""
        work = self._work
        attributes = self._build_attributes(newest)
        if older:
            attributes[OLDER_TASKS] = OLDER_TASKS_JSON.encode(self._list_older(older))
        offset = yield from self._exchange.write(newest, CONFIRM, attributes)
        status = yield from self._exchange.await_status(newest, offset)
        if status.workflow_offset != newest.workflow_offset:
            raise RefusedError("replaced")
        if status.folded_to < offset:  # the rollback may yet begin
            raise RefusedError("unfinished")
        if status.phase not in ROLLBACK_PHASES:  # a message has withdrawn the intent, or a job has passed a pivot
            self._exchange.acceptance = Acceptance.NOT_ACCEPTED
            yield from work.read_calls([status if each is newest else each for each in work.tasks])
            raise RefusedError("busy")

    def _list_older(self, tasks: Sequence[StatusRecord]) -> list[OlderTask]:
        tools = defaultdict[str, set[str]](set)
        for call in self._work.calls:
            tools[call.task.workflow_id].add(call.started.tool_name)
        listed = []
        for number, task in enumerate(tasks):
            named = ", ".join(sorted(tools[task.workflow_id]))[:TOOLS_LENGTH_MAX] or "no calls of its own"
            attributes = self._build_attributes(task)
            listed.append(OlderTask(task.workflow_id, task.workflow_offset, len(tasks) - number, named, attributes))
        return listed

    def _await_end(self, task: StatusRecord) -> Flow[StatusRecord]:
        """Return a task's status once its rollback has ended or needs an operator, or when the time is up."""
        offset = task.folded_to
        if task.phase in ROLLBACK_PHASES and not (yield from _is_over(task)):  # only decide whether it may run again
            offset = yield from self._exchange.write(task, CONFIRM, self._build_attributes(task))

        def has_ended(status: StatusRecord) -> bool:
            is_replaced = status.workflow_offset != task.workflow_offset
            return is_replaced or (status.phase in ROLLBACK_PHASES and not status.open_undos)

        status = yield from self._exchange.await_status(task, offset, has_ended)
        if status.workflow_offset != task.workflow_offset:
            raise RefusedError("replaced")
        return status

    def _is_asked_for(self, task: StatusRecord) -> bool:
        """Return whether a task is a try of the message that the request names, and not merely a later turn."""
        message = require_offer(task).message
        return task in self._work.tries or bool(message and message == require_offer(self._work.own).message)

    def _build_attributes(self, task: StatusRecord) -> dict[str, str]:
        attributes = {INTENT_OFFSET: str(self._checking.intents.get(task.workflow_id, -1))}
        if self._request.again and self._is_asked_for(task):
            attributes[AGAIN] = "true"
        elif self._request.later and task is self._work.own:
            attributes[EDITED] = "true"
        return attributes


def _is_over(task: StatusRecord) -> Flow[bool]:
    """Return whether a task is undone, and its processor takes no further confirmation."""
    return task.phase is Phase.COMPENSATED and (yield ReadClock()).wall_ms >= require_offer(task).until_ms


def _list_phases(work: Work) -> list[tuple[str, Phase]]:
    return [(it.workflow_id, it.phase) for it in work.tasks]


def _list_states(work: Work) -> list[tuple[str, CallState]]:
    return [(it.started.step_id, it.state) for it in work.calls]
