"""The calls of one run that wait for an operator, including those of the run that it resumes."""

from __future__ import annotations

import threading
from collections.abc import Collection, Generator, Iterable, Mapping
from contextlib import suppress

from amends.integrations.agents.approvals.requests import (
    ApprovalRequest,
    HeldCall,
    HeldStep,
    RecordedRequest,
    build_list,
    find_list,
    find_requests,
    judge_request,
    list_steps,
)
from amends.integrations.agents.base.adapter import ToolCall
from amends.integrations.agents.base.options import Settings
from amends.integrations.agents.conversation.call_ids import digest
from amends.integrations.agents.conversation.note_writer import save_notes
from amends.integrations.agents.conversation.open_tasks import fail_task
from amends.producers.extension import WorkflowHandle, clock
from amends.producers.extension.model import (
    NEWEST,
    Acknowledged,
    AwaitProcessed,
    History,
    Ledger,
    filter_by_run,
    not_written,
)
from amends.schemas.commands import Phase
from amends.schemas.rules.approvals import ApprovalState, build_withdrawal
from amends.tools.errors import NotApproved, WorkflowTurned

Held = Mapping[HeldStep, ApprovalRequest]


class ApprovalPending(NotApproved):
    """A protected agent's call waits for an operator's approval, so its task is paused.

    Attributes:
        workflow_id: The id of the paused workflow, for `wait_for_approvals`.
        approvals: The requests of this call. `Run.approvals` has those of all calls.
    """

    def __init__(self, message: str, *, workflow_id: str = "", held: Held | None = None) -> None:
        self._held = dict(held or {})
        super().__init__(message, step=next((step.step_id for step in self._held), ""))
        self.workflow_id = workflow_id
        self.approvals = tuple(self._held.values())


def build_pending(workflow_id: str, held: Held, *, has_waited: bool) -> ApprovalPending:
    """Return the error for calls that wait."""
    calls = " and ".join(f"{each.tool} (request {each.id[:8]})" for each in dict.fromkeys(held.values()))
    message = (
        f"workflow {workflow_id!r} is paused, because no operator has approved {calls} yet. That call was not made. "
        f"Wait for the decision with `amends.integrations.wait_for_approvals({workflow_id!r})`, and then resume the "
        "task."
    )
    if has_waited:
        message += (
            " If the agent cannot resume a run, let the call wait longer with AMENDS_PRODUCER__APPROVAL_WITHIN_MS, or "
            'protect the agent with a fixed `workflow_id` and on_existing="resume" and run it again.'
        )
    return ApprovalPending(message, workflow_id=workflow_id, held=held)


def read_requests(ledger: Ledger, steps: Iterable[HeldStep], known: Mapping[str, History]) -> list[RecordedRequest]:
    """Return the requests of those steps that have not withdrawn them. Blocks, to read the histories not `known`."""
    found = list[RecordedRequest]()
    requests = {id: find_requests(history) for id, history in known.items()}
    for step in dict.fromkeys(steps):
        id = step.workflow_id
        first = step.workflow_offset
        if id not in requests:
            requests[id] = find_requests(filter_by_run(ledger.history(id, first, NEWEST), first))
        if (latest := requests[id].get(step.step_id)) is not None:
            found.append(RecordedRequest(step, *latest))
    return found


class HeldCalls:
    """The waiting calls of an open run, by the model's tool-call id. Thread-safe.

    Attributes:
        is_used: Whether any call may have waited. Until then, a call need not ask.
    """

    def __init__(self, handle: WorkflowHandle, ledger: Ledger, settings: Settings) -> None:
        self.is_used = False
        self._handle = handle
        self._ledger = ledger
        self._settings = settings
        self._fresh: dict[str, HeldCall] = {}  # held by this run
        self._inherited: dict[str, HeldCall] = {}  # held by an earlier run, and not yet made again or declined
        self._asked: dict[str, str] = {}  # a digest of the tool and the arguments of each fresh call
        self._postponed: set[str] = set()
        self._declined: set[str] = set()
        self._recorded: dict[HeldStep, RecordedRequest] = {}
        self._undecided: set[HeldStep] = set()  # as of the start of this run
        self._withdrawn: set[HeldStep] = set()
        self._has_list = False
        self._lock = threading.RLock()  # the garbage collector may end a run at any point

    def load(self, history: History) -> None:
        """Learn the calls that waited when the workflow was last paused. Blocks."""
        self.is_used = True
        offset, listed = find_list(history)
        found = read_requests(self._ledger, list_steps(listed), {self._handle.config.workflow_id: history})
        self._recorded = {each.step: each for each in found}
        self._undecided = {each.step for each in found if self._judge(each).state == "pending"}
        self._declined = set(listed.declined)
        self._has_list = offset >= 0
        for id, own_id, is_confirmed, steps in listed.calls:
            if held := {each.step: each.describe() for each in found if each.step in steps}:
                self._inherited[id] = HeldCall(own_id, is_confirmed, held, listed.digests.get(id, ""))

    @property
    def fresh(self) -> Held:
        """The steps that have asked in this run, and still wait."""
        with self._lock:
            return {step: request for call in self._fresh.values() for step, request in call.steps.items()}

    def calls(self) -> dict[str, HeldCall]:
        """Return all calls that wait."""
        with self._lock:
            return {**self._inherited, **self._fresh}

    @property
    def has_earlier_requests(self) -> bool:
        """Whether any call waited when the workflow was last paused."""
        return bool(self._recorded)

    def is_undecided(self, id: str, own_id: str) -> bool:
        """Return whether a call from before the resume had a pending request when this run began."""
        call = self._inherited.get(id)
        return call is not None and call.own_id == own_id and not self._undecided.isdisjoint(call.steps)

    def find_unused_grants(self, made: Collection[str]) -> list[ApprovalRequest]:
        """Return the approved requests from before the resume that were neither declined nor `made`. Blocks."""
        own_id = self._handle.config.workflow_id
        unwithdrawn = (request for step, request in self._recorded.items() if step not in self._withdrawn)
        unmade = (each for each in unwithdrawn if each.step.workflow_id != own_id or each.step.step_id not in made)
        left = map(self._judge, unmade)
        return [request for request in left if request.state == "approved"]

    def _judge(self, request: RecordedRequest) -> ApprovalRequest:
        id = request.step.workflow_id
        status = self._handle.status if id == self._handle.config.workflow_id else self._ledger.last_status(id)
        return judge_request(request, status, clock.wall_ms())

    def hold(self, id: str, call: HeldCall, asked: ToolCall | None = None) -> None:
        """Note that a call waits. `asked` tells it from others with its id. Calls without an id share an entry."""
        with self._lock:
            self.is_used = True
            self._asked[id] = _identify(asked)
            before = self._fresh.get(id, call)
            shared = call.digest if call.digest == before.digest else ""
            self._fresh[id] = call._replace(steps={**before.steps, **call.steps}, digest=shared)

    def release(self, id: str) -> HeldCall | None:
        """Forget that a call waits, and return it."""
        with self._lock:
            inherited = self._inherited.pop(id, None)
            return self._fresh.pop(id, inherited)

    def postpone(self, id: str) -> None:
        """Let a call go on waiting when it is made again, whatever the operator has decided."""
        self._postponed.add(id)

    def admit(self, id: str, asked: ToolCall) -> bool:
        """Note that a call is being made, and return False if it has been declined.

        Raises:
            ApprovalPending: It has been postponed.
        """
        is_other = id in self._fresh and self._asked[id] != _identify(asked)  # a later response reuses the id
        call = None if is_other else self.release(id)
        if call is not None and id in self._postponed:
            self._postponed.discard(id)
            raise build_pending(self._handle.config.workflow_id, call.steps, has_waited=False)
        return not asked.id or asked.id not in self._declined

    def find_resumed(self, id: str, own_id: str | None) -> HeldCall | None:
        """Return the call of an earlier run that is about to be made again under these ids, if there is one."""
        call = self._inherited.get(id)
        is_same = call is not None and bool(own_id) and call.own_id == own_id
        is_resumed = is_same and id not in self._fresh and id not in self._postponed
        return call if is_resumed else None

    def decline(self, id: str, *, is_replaced: bool = False) -> None:
        """Withdraw a call's requests and any grants, and roll back the child workflows that wait for them. Blocks.

        Args:
            is_replaced: A call with other arguments takes this one's id, and must not be answered as declined.

        Raises:
            LedgerUnavailable, LedgerUncertain: The ledger cannot be read or written.
        """
        if (call := self.release(id)) is None:
            return
        if not is_replaced:
            self._declined.add(call.own_id)
        self._withdrawn.update(call.steps)
        for child in dict.fromkeys(step.child for step in call.steps if step.child):
            self._fail_child(child)
        own = [step for step in call.steps if not step.child and self._may_be_open(step)]
        unread = read_requests(self._ledger, (step for step in own if step not in self._recorded), {})
        for request in (*unread, *(self._recorded[step] for step in own if step in self._recorded)):
            self._withdraw(request)

    def save(self) -> None:
        """Record which calls wait, for a process that waits for their decisions or resumes the run. Never waits."""
        calls = self.calls()
        needs_list = calls or self._declined or self._has_list  # even an empty list must replace an earlier one
        if needs_list:
            save_notes(self._handle, lambda: [build_list(calls, self._declined)], is_last=True)

    def _may_be_open(self, step: HeldStep) -> bool:
        """Return whether a step's request can still lead to a call. A new one may not be in the status yet."""
        approvals = () if self._handle.status is None else self._handle.status.approvals
        state = next((each.state for each in approvals if each.step_id == step.step_id), None)
        is_new = not state and step not in self._recorded
        return is_new or state in (ApprovalState.REQUESTED, ApprovalState.GRANTED)

    def _withdraw(self, request: RecordedRequest) -> None:
        event = request.event
        write = self._ledger.write(build_withdrawal(event, clock.wall_ms()))
        if not isinstance(write, Acknowledged):
            subject = f"withdrawal of the approval request for {event.tool_name}"
            raise not_written(subject, write, "REQUESTED", "The tool was not called.")
        # Otherwise an equal call could take the old request for its own.
        self._handle.run(_await_processed(write.offset, self._handle.config.standing_within_ms))

    def _fail_child(self, id: str) -> None:
        status = self._ledger.last_status(id)
        if status is None or status.phase is not Phase.RUNNING:  # a run that was killed could not update the list
            return
        with suppress(WorkflowTurned):  # its pause may have expired
            fail_task(id, "the call that waited for its approval was declined", self._settings, None)


def _identify(call: ToolCall | None) -> str:
    return "" if call is None else digest([call.name, dict(call.arguments)])


def _await_processed(offset: int, within_ms: int) -> Generator[AwaitProcessed, object]:
    yield AwaitProcessed(offset, within_ms)
