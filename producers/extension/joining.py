"""How an integration gets from a `workflow` or a runner to its `WorkflowHandle`."""

from __future__ import annotations

from collections.abc import Callable
from contextlib import AbstractContextManager

from amends.producers.execution.session import Joining
from amends.producers.execution.tool_runner import RecordingRunner
from amends.producers.extension.handle import WorkflowHandle
from amends.producers.flows.lifecycle import Exclusive
from amends.producers.model.call_results import Tracking
from amends.producers.model.interceptor import CallInterceptor, EventObserver
from amends.producers.recorder import RecordedStep
from amends.producers.workflow import workflow
from amends.schemas._record import replace
from amends.schemas.rules.pauses import PauseKind
from amends.tools.definition.durations import Duration
from amends.tools.runner import Runner


def configure(
    new: workflow,
    *,
    tracking: Tracking | None = None,
    joining: Joining | None = None,
    exclusive: Exclusive | None = None,
    shortens_waits: bool = False,
    thread: str = "",
    keeps_answer: bool = False,
    keeps_finished: bool = False,
    has_replicas: bool = False,
    attributes: tuple[tuple[str, str], ...] = (),
    around_late_start: Callable[[], AbstractContextManager[None]] | None = None,
    remembered_ms: int | None = None,
) -> None:
    """Set the options of a workflow that only integrations have. Call this before the workflow is entered.

    Args:
        new: The workflow.
        tracking: Which calls a success depends on, if the integration sets `undo_abandoned` for its user.
        joining: Makes the block one of several that share the workflow. Leaving it then reports no outcome.
        exclusive: Keeps the block from taking the workflow from a live owner, unless the workflow is a child.
        shortens_waits: Makes `pause` and `leave_open` shorten a wait that would outlast the ledger's retention, with a
            warning, instead of raising. Ask `why_cannot_pause` first where the user can be given an error.
        thread: The key of the thread whose index lists the workflow (`schemas.rules.threads`).
        keeps_answer: Lets the workflow succeed although a service refuses a call that it had accepted for later.
        keeps_finished: Keeps its finished calls if its lease expires (`schemas.rules.interrupted_turns`).
        has_replicas: Other scopes may make calls for the same client, so its success includes theirs.
        attributes: Further ones for its STARTED.
        around_late_start: Puts the workflow's start off until its first side effect, and wraps that start. An error
            from it refuses this and every later side effect.
        remembered_ms: The default of `remember_for`. It is 0 for a generated id, which never comes again.
    """
    new._session.thread = thread or new._session.thread
    new._session.keeps_answer |= keeps_answer
    new._session.keeps_finished |= keeps_finished
    new._session.has_replicas |= has_replicas
    new._session.attributes += attributes
    new._session.around_late_start = around_late_start
    new._session.shortens_waits |= shortens_waits
    new._session.exclusive = exclusive or new._session.exclusive
    if tracking is not None:
        new._session.tracking = tracking
    if joining is not None:
        new._session.joining = joining
    if remembered_ms is not None:
        new._session.remembered_ms = remembered_ms


def handle_of(entered: workflow) -> WorkflowHandle | None:
    """Return the handle of a workflow, even if entering it has failed. Return None if nothing is recorded."""
    scope = entered._session.live
    return None if scope is None else WorkflowHandle(scope)


def find_handle(runner: object) -> WorkflowHandle | None:
    """Return the handle of the workflow in which `runner` records its calls, or None if it records none."""
    return WorkflowHandle(runner.scope) if isinstance(runner, RecordingRunner) else None


def find_interceptor(runner: object) -> CallInterceptor | None:
    """Return the interceptor with which `runner` was built, if any."""
    return runner.interceptor if isinstance(runner, RecordingRunner) else None


def will_stay_open(entered: workflow) -> bool:
    """Return whether `leave_open` or `pause` has been called, so that the end of the block reports no outcome."""
    return entered._session.leave_lease_ms is not None


def pause_for_message(entered: workflow, reason: str, lasting: Duration) -> None:
    """Pause a chat's workflow as `workflow.pause` does, and record that its thread's next message continues it."""
    entered._session.pause(reason, lasting, PauseKind.NEXT_MESSAGE)


def why_cannot_pause(entered: workflow, lasting_ms: int) -> str:
    """Return why a pause that begins now would outlast the ledger's retention, or "" if it would not."""
    return entered._session.why_cannot_wait("a pause", lasting_ms)


def unbind(entered: workflow) -> Runner:
    """Take the code that has entered a workflow out of it again, and return the workflow's runner.

    The workflow stays open, and can be ended from any thread or task. Code joins it with a `Binding` of the runner.
    """
    entered._deactivate()
    return entered._session.runner()


def follow(
    step: RecordedStep, observer: EventObserver, *, after: tuple[str, ...] = (), approval_within_ms: int | None = None
) -> None:
    """Show the events of a step that is not entered yet to `observer`, and name the steps that it depends on.

    `approval_within_ms` replaces the setting for how long the step waits for an approval.
    """
    step._call = replace(step._call, after=after, approval_within_ms=approval_within_ms)
    step._observer = observer


def mark_as_run(step: RecordedStep) -> RecordedStep:
    """Mark a step that is not entered yet as the record of a call that has already run, so that no gate holds it."""
    step._call = replace(step._call, has_run=True)
    return step
