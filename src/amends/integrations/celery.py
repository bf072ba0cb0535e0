"""Runs each Celery task as a child of the workflow that sent it.

docs/guide/services.md has the usage and the limits. These are the details that it leaves out:

- If a task returns or raises `Ignore`, the child succeeds before Celery stores the result.
- After `retry`, `autoretry_for`, or `Reject` with `requeue`, the child stays open, and the retry resumes it. After any
  other exception, the child is rolled back.
- If a task is delivered twice at once and one delivery raises, that delivery is sent again later, without using the
  task's own retries, and then gets the recorded results.
- A task runs even if its successful caller has been evicted, and is still undone with that caller. If a newer workflow
  has reused the caller's id, the task fails with `Rejected`.
- If the ledger is unreachable, the task is sent again for about an hour, without using its own retries, and then fails.
- Every task of a canvas is a child of the workflow that sent it. With `root=True`, a chain's first task is the parent
  of the rest. An eager task, or a task called as a function, is part of the current workflow.
- Retries that arrive more than ten minutes late read the caller's history from the ledger, so keep the processor's
  `grace_ms` above that.
"""

# Celery logs and ignores the exceptions of signal handlers, so a handler can neither refuse a task nor stop a message
# that would leave without its reference. Signals therefore only track the worker's current task, and two wrappers do
# the rest: one around the app's `send_task`, and one around each task's `run`.

from __future__ import annotations

import contextlib
import functools
import json
import logging
import uuid
import weakref
from collections.abc import Callable, Sequence
from contextvars import ContextVar
from dataclasses import dataclass, field, replace
from datetime import datetime, timedelta
from typing import Any

from amends.integrations._extras import needs_extra
from amends.integrations.propagation.receiving import Delivery, Service
from amends.integrations.propagation.request_ids import RequestIds, digest_parts
from amends.integrations.propagation.sending import Caller, Issued
from amends.integrations.propagation.task_ids import build_successor_ticket, find_chord
from amends.integrations.propagation.tickets import HEADER, InvalidTicketError, Ticket, write_ticket
from amends.integrations.propagation.trace_context import TRACE_HEADERS, TraceContext, trace_headers
from amends.producers.extension import clock
from amends.producers.extension.model import ParentReference
from amends.schemas._record import Record
from amends.tools.errors import AmendsError, NotConfirmed, Rejected, WorkflowTurned

with needs_extra("celery"):
    from celery import Celery, signals
    from celery.exceptions import Ignore, Reject, Retry
    from celery.utils.time import maybe_make_aware
    from kombu.utils.json import JSONEncoder

__all__ = ["propagate"]

logger = logging.getLogger(__name__)

POSTPONE_S = (1, 5, 15, 30, 60, 120, *[300] * 12)
"""The delays with which a task is sent again while it cannot be recorded or is a duplicate. Then it fails."""
RETRY_MARGIN_MS = 10 * 60_000
"""How long a retry may wait in the queue, after it is due, before the task's workflow is rolled back."""

_POSTPONED = "amends-postponed"
_RUN_USER_TASKS = ("celery.map", "celery.starmap")


def propagate(app: Celery, *, secrets: str | Sequence[str] | None = None, root: bool = False, **options: Any) -> None:
    """Make every task that a workflow sends through `app` a child of that workflow. Call it where the app is defined.

    A redelivery or `retry` resumes the child, and any other exception fails it. A delivery that raises while another
    one of the same task is running is postponed instead. A task that starts after its caller's rollback fails with
    `WorkflowTurned` and does not run.

    Args:
        secrets: The secrets that senders sign with. Defaults to `AMENDS_SERVICES__SECRETS`.
        root: Whether a task without a reference starts a workflow of its own.
        options: Keyword arguments for `workflow`, such as `agent` and `lease`.

    Raises:
        ContractError: No secret is set.
    """
    if app in _propagations:
        raise RuntimeError(f"propagate() was already called for {app!r}")
    _propagations[app] = _Propagation(Service(secrets, is_root=False, options=options), root)

    def send_task(*args: Any, **options: Any) -> Any:
        return type(app).send_task(app, *args, **options)  # a tracer that starts later patches the class

    app.send_task = functools.partial(_send, _propagations[app].service, vars(app).get("send_task", send_task))


class _Propagation(Record):
    service: Service
    root: bool


class _Concealed(str):
    """A signed reference that error reporters do not show, because they `repr` a frame's variables."""

    __slots__ = ()

    def __repr__(self) -> str:
        return "(secret)"


def _conceal(fields: dict[str, Any]) -> None:
    for key, value in fields.items():
        if key == HEADER and isinstance(value, str):
            fields[key] = _Concealed(value)
        elif isinstance(value, dict) and key != "kwargs":
            _conceal(value)


@dataclass(slots=True)
class _Received:
    """The task that a worker is processing, from before its body until its callbacks have been sent."""

    task: Any
    request: Any
    ticket: Ticket | None = None
    for_successors: Ticket | None = None
    is_running: bool = False
    is_postponed: bool = False
    successors: RequestIds = field(default_factory=RequestIds)

    @property
    def headers(self) -> dict[str, Any]:
        """The message's headers. If a tracer has nested some under "headers", `request.headers` has only those."""
        fields = vars(self.request)
        own = {key: fields[key] for key in (HEADER, _POSTPONED, *TRACE_HEADERS) if key in fields}
        return {**(self.request.headers or {}), **own}


_propagations: weakref.WeakKeyDictionary[Celery, _Propagation] = weakref.WeakKeyDictionary()
_received: ContextVar[_Received | None] = ContextVar("amends_celery_task", default=None)


# --- sending ----------------------------------------------------------------------------------------------------------


def _send(
    service: Service,
    send: Callable[..., Any],
    name: str,
    args: Any = None,
    kwargs: Any = None,
    *rest: Any,
    **options: Any,
) -> Any:
    options.update(zip(("countdown", "eta", "task_id"), rest, strict=False))
    task_id = options["task_id"] = options.get("task_id") or str(uuid.uuid4())
    received = _received.get()
    caller = Caller()
    if received is not None and received.is_postponed:  # it keeps its headers
        return send(name, args, kwargs, **options)
    issued: Issued | None
    if received is not None and _is_retry(received, name, options):
        issued = None if received.ticket is None else (received.ticket, None)
    elif received is not None and not received.is_running and not caller.is_in_workflow:
        if (ticket := received.for_successors) is not None:
            ticket = build_successor_ticket(ticket, vars(received.request), name, options, received.successors)
        issued = None if ticket is None else (ticket, None)
    else:
        issued = _issue(caller, name, [args, kwargs], options)
    headers = _omit_own(options.get("headers") or {})
    with contextlib.nullcontext() if received is None else TraceContext.read(received.headers).continued():
        headers.update(trace_headers(headers, caller.traceparent))
    if issued is not None and service.settings.secrets:
        due_at_ms = clock.wall_ms() + _delay_ms(options.get("countdown") or options.get("eta"))
        expires_at_ms = due_at_ms + service.settings.task_ttl_ms
        headers[HEADER] = write_ticket(issued[0], service.settings.secrets[0], f"task {task_id}", expires_at_ms)
        _conceal(headers)
    try:
        return send(name, args, kwargs, **{**options, "headers": headers})
    except BaseException:
        if issued is not None and issued[1] is not None:
            issued[1].may_be_retried = True  # the broker may have received it
        raise


def _omit_own(headers: dict[str, Any]) -> dict[str, Any]:
    """Return headers without those of an earlier delivery, which Sentry also copies into a nested entry."""
    others = {key: value for key, value in headers.items() if key not in (HEADER, _POSTPONED)}
    if isinstance(nested := others.get("headers"), dict):
        others["headers"] = _omit_own(nested)
    return others


def _is_retry(received: _Received, name: str, options: dict[str, Any]) -> bool:
    is_same = (name, options["task_id"]) == (received.task.name, received.request.id)
    return is_same and (options.get("retries") or 0) > received.request.retries


def _issue(caller: Caller, name: str, arguments: Any, options: dict[str, Any]) -> Issued | None:
    """Identify a task by its content. Its task id is random, so it changes when a resumed caller sends it again."""
    issued = caller.issue(digest_parts("task", name, _describe(arguments)), options["task_id"])
    if issued is None or (body := find_chord(options)) is None:
        return issued
    chord = caller.issue(digest_parts("chord", body[0]), body[1])
    return replace(issued[0], chord=chord[0].request_id if chord else ""), issued[1]


def _describe(arguments: Any) -> str:
    try:
        return json.dumps(arguments, cls=JSONEncoder, sort_keys=True)
    except (TypeError, ValueError):  # the app uses another serializer
        return repr(arguments)


def _delay_ms(when: object) -> int:
    """Return the time until a countdown or an ETA."""
    if isinstance(when, str):
        when = datetime.fromisoformat(when)
    if isinstance(when, datetime):
        when = maybe_make_aware(when).timestamp() - clock.wall_ms() / 1000
    return max(0, int(when * 1000)) if isinstance(when, int | float) else 0


# --- running ----------------------------------------------------------------------------------------------------------


def _wrap_tasks(sender: Any, **_: Any) -> None:
    """Wrap the tasks when a worker starts, which is after it has imported them and before it forks."""
    if (propagation := _propagations.get(sender.app)) is not None:
        for task in sender.app.tasks.values():
            if not hasattr(task.run, "_amends_wrapped"):
                task.run = _wrap(propagation, task, task.run)


def _wrap(propagation: _Propagation, task: Any, body: Callable[..., Any]) -> Callable[..., Any]:
    @functools.wraps(body)
    def run(*args: Any, **kwargs: Any) -> Any:
        received = _received.get()
        if received is None or received.is_running or received.task is not task:  # called as a function
            return body(*args, **kwargs)
        try:
            return _run(propagation, received, functools.partial(body, *args, **kwargs))
        finally:
            received.is_running = False

    run._amends_wrapped = True  # type: ignore[attr-defined]
    return run


def _run(propagation: _Propagation, received: _Received, body: Callable[[], Any]) -> Any:
    delivery = _open(propagation, received)
    received.is_running = not received.task.name.startswith("celery.") or delivery is not None
    if delivery is None:
        with TraceContext.read(received.headers).continued():
            return body()
    try:
        with delivery.active():
            result = body()
    except Ignore:  # the task has ended, for example by replacing itself
        _succeed(received, delivery)
        raise
    except BaseException as error:
        if isinstance(error, Retry) or (isinstance(error, Reject) and error.requeue):
            delivery.workflow.leave_open(timedelta(milliseconds=_delay_ms(getattr(error, "when", 0)) + RETRY_MARGIN_MS))
        elif isinstance(error, Exception) and delivery.yield_to_other(RETRY_MARGIN_MS):
            delivery.close(error)
            raise _postpone(received, error, "another delivery of the task may still be running") from None
        delivery.close(error)
        raise
    _succeed(received, delivery)
    return result


def _open(propagation: _Propagation, received: _Received) -> Delivery | None:
    service = propagation.service
    name = received.task.name
    request = received.request
    headers = received.headers
    try:
        ticket = service.read(headers[HEADER], f"task {request.id}") if HEADER in headers else None
    except InvalidTicketError as error:
        raise Rejected(
            f"task {name} was not run, because of its workflow reference: {error}.", which="reference"
        ) from None
    received.ticket = received.for_successors = ticket
    if name.startswith("celery.") and name not in _RUN_USER_TASKS:  # built-in tasks only send other tasks
        return None
    if ticket is None and not propagation.root:
        return None
    id = f"task-{name[-200:]}-{digest_parts(request.id) if ticket is None else ticket.request_id}"
    delivery = service.receive(id, ticket, headers)
    if delivery is None:
        return None
    try:
        delivery.open()
    except AmendsError as error:
        if error.retry_safe:
            raise _postpone(received, error, error.message) from None
        raise
    if ticket is None and (request.chain or request.callbacks):  # the root of a chain is the parent of the rest
        received.for_successors = _issue_as_root(delivery)
    return delivery


def _issue_as_root(delivery: Delivery) -> Ticket | None:
    """Return the ticket from which a root task's successors get theirs. They start after the root has succeeded."""
    try:
        with delivery.active():
            issued = Caller().issue("successors")
    except AmendsError as error:
        delivery.close(error)
        raise
    if issued is None or not issued[0].parent:
        return None
    return replace(issued[0], parent=str(replace(ParentReference.read(issued[0].parent), has_ended=False)))


def _succeed(received: _Received, delivery: Delivery) -> None:
    try:
        delivery.recheck_caller()
        delivery.close(None)
    except WorkflowTurned as error:
        delivery.close(error)
        raise
    except NotConfirmed as error:
        raise _postpone(received, error, error.message) from None


def _postpone(received: _Received, error: Exception, reason: str) -> Any:
    """Send the task again for later, without using up its own retries, and return the exception that ends this try."""
    count = received.headers.get(_POSTPONED, 0)
    if not isinstance(count, int) or not 0 <= count < len(POSTPONE_S):
        return error
    received.is_postponed = True
    request = received.request
    headers = {**received.headers, _POSTPONED: count + 1}
    again = received.task.signature_from_request(request, countdown=POSTPONE_S[count], retries=request.retries)
    again.apply_async(headers=headers)
    return Retry(reason, when=POSTPONE_S[count], sig=again)


def _before_task(task: Any, **_: Any) -> None:
    if task.request.is_eager or task.app not in _propagations:
        return
    _received.set(_Received(task, task.request))
    _conceal(vars(task.request))
    if not hasattr(task.run, "_amends_wrapped"):
        logger.error("task %s was registered after its worker started, so it runs outside any workflow", task.name)


def _after_task(task: Any, **_: Any) -> None:
    if not task.request.is_eager:
        _received.set(None)


signals.worker_init.connect(_wrap_tasks)
signals.task_prerun.connect(_before_task)
signals.task_postrun.connect(_after_task)
