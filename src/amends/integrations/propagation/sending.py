"""The caller's side: issues a ticket for each request or task that the current workflow sends.

A request that is made inside a step with an undo, or by a compensator's handler, is marked `caller_undoes`. That is
decided before the request is sent, so a lost answer cannot lead both sides to undo it.

If the service undoes a request, the caller records no step for it, and logs a warning if the service answers without
having joined the workflow.

A compensator's request carries a reference only if a Python handler sends it and its module calls `intercept`. Other
requests to an endpoint that calls tools need `root=True`.
"""

from __future__ import annotations

import os
import threading
import uuid
import weakref
from collections.abc import Generator, Iterable, Mapping, Sequence
from dataclasses import replace
from typing import Any
from urllib.parse import urlsplit

from amends.integrations._modes import Mode
from amends.integrations.propagation.log_limit import RateLimitedWarnings
from amends.integrations.propagation.request_ids import RequestIds, SentRequest, describe_request, digest_parts
from amends.integrations.propagation.responses import READ_METHODS
from amends.integrations.propagation.settings import load_service_settings
from amends.integrations.propagation.tickets import CHILD_HEADER, HEADER, HTTP_AUDIENCE, Ticket, write_ticket
from amends.integrations.propagation.trace_context import trace_headers
from amends.producers.extension import WorkflowHandle, clock, find_handle, find_interceptor
from amends.producers.extension.model import CallInterceptor, Effect, LedgerPosition, ParentReference
from amends.schemas._record import Record
from amends.schemas.commands import Phase
from amends.schemas.contract import Contract
from amends.schemas.facts import StepEvent
from amends.schemas.serialization.codec import decode_as
from amends.tools.calling.dispatch import current_runner
from amends.tools.calling.exemption import in_exempt_code
from amends.tools.errors import ContractError, OutsideWorkflow, Rejected
from amends.tools.runner import RunningStep, current_step, enclosing_steps

_PORTS = {"http": 80, "https": 443}

# By workflow block, and then by the attempt of the step that sends the requests, or "".
_sent: weakref.WeakKeyDictionary[object, dict[str, RequestIds]] = weakref.WeakKeyDictionary()
_lock = threading.Lock()


def _after_fork_in_child() -> None:
    global _lock
    _lock = threading.Lock()


os.register_at_fork(after_in_child=_after_fork_in_child)

Issued = tuple[Ticket, SentRequest | None]


class ActivityInterceptor(CallInterceptor):
    """Intercepts the calls of a durable engine's activity.

    Each activity has its own block of one workflow, and so counts its requests from zero. Its id tells them apart.
    """

    def __init__(self, activity_id: str) -> None:
        self.activity_id = activity_id


class Caller:
    """The workflow and step in which the running code sends a request."""

    def __init__(self) -> None:
        runner = current_runner("a request to another service")
        self._handle = handle = find_handle(runner)
        interceptor = find_interceptor(runner)
        self._activity_id = interceptor.activity_id if isinstance(interceptor, ActivityInterceptor) else ""
        self._enclosing = enclosing_steps()
        self._step: RunningStep | None
        try:
            self._step = current_step()
        except OutsideWorkflow:
            self._step = None
        if handle is not None and self._step is not None and self._step.workflow_id != handle.config.workflow_id:
            self._step = None
            self._enclosing = ()  # the workflow was started inside a step of another one

    @property
    def is_in_workflow(self) -> bool:
        return self._handle is not None

    @property
    def traceparent(self) -> str | None:
        return None if self._handle is None else self._handle.config.traceparent

    def issue(self, content: str, key: str = "") -> Issued | None:
        """Return the ticket for a request, or None outside a workflow.

        Raises:
            AmendsError: The workflow accepts no new work, so the request must not be sent.
        """
        handle = self._handle
        if handle is None or not handle.is_enforced:
            return self._issue_unlinked()
        return handle.run(self._issue_flow(handle, content, key))

    async def issue_async(self, content: str, key: str = "") -> Issued | None:
        """Async version of `issue`."""
        handle = self._handle
        if handle is None or not handle.is_enforced:
            return self._issue_unlinked()
        return await handle.run_async(self._issue_flow(handle, content, key))

    def _issue_unlinked(self) -> Issued | None:
        """Return a ticket for an independent workflow, so that the service can still call its tools."""
        if self._handle is None and self._step is None:
            return None
        return Ticket(uuid.uuid4().hex, caller_undoes=self._handle is None), None

    def _issue_flow(self, handle: WorkflowHandle, content: str, key: str) -> Generator[Effect, Any, Issued]:
        handle.require_open()
        reference = yield from _reference_flow(handle)
        steps = self._find_steps(handle)
        position = handle.acknowledged_offset
        status = handle.status
        step = steps[0] if len(steps) == 1 else None
        assert status is not None
        if step is not None:  # every attempt of a step sends the same requests
            content = digest_parts(step.step_id, content)
        elif self._activity_id:
            content = digest_parts(self._activity_id, content)
        with _lock:
            ids = _sent.setdefault(handle.identity, {}).setdefault("" if step is None else step.attempt, RequestIds())
            request = ids.take(
                content, LedgerPosition(reference.epoch, position + 1), status.turns, clock.wall_ms(), key
            )
        first_sent_at_ms = 0 if handle.is_resumed else request.first_sent_at_ms  # an earlier scope may have sent it
        request_id = digest_parts(reference.workflow_id, str(reference.workflow_offset), request.id)
        caller_undoes = any(each.undo for each in self._find_contracts(handle, steps))
        return Ticket(request_id, str(reference), position, first_sent_at_ms, caller_undoes), request

    def is_approved(self) -> bool:
        """Return whether a step around the request has needed an operator's approval, and so has received one."""
        handle = self._handle
        return handle is not None and any(
            handle.config.approval_ms(each) is not None
            for each in self._find_contracts(handle, self._find_steps(handle))
        )

    def _find_contracts(self, handle: WorkflowHandle, steps: list[StepEvent]) -> list[Contract]:
        """Return the contracts of `steps` and of the running steps around them."""
        running = handle.running_steps()
        around = [running[each.attempt] for each in self._enclosing if each.attempt in running]
        return [decode_as(Contract, each.contract) for each in (*steps, *around) if each.contract]

    def _find_steps(self, handle: WorkflowHandle) -> list[StepEvent]:
        """Return the STARTED events of the steps that the request may be part of."""
        running = handle.running_steps()
        if self._step is None:  # the block of a recorder step does not say which step it is
            return list(running.values()) if in_exempt_code() else []
        if self._step.attempt not in running:
            raise Rejected(f"{self._step.tool_name} has already ended or timed out, so its request was not sent.")
        return [running[self._step.attempt]]


def has_sent(handle: WorkflowHandle) -> bool:
    """Return whether a workflow block has sent a request or task to another service."""
    with _lock:
        return handle.identity in _sent


def _reference_flow(handle: WorkflowHandle) -> Generator[Effect, Any, ParentReference]:
    try:
        return (yield from handle.reference_flow())
    except Rejected:
        config = handle.config
        status = handle.status
        if status is None or status.phase not in (Phase.FINISHING, Phase.SUCCEEDED):
            raise
        # The workflow had succeeded when it was resumed. The service accepts only work that has finished before.
        return ParentReference(
            config.workflow_id, status.workflow_offset, status.epoch, config.lease_ms, has_ended=True
        )


class Hop(Record):
    """One HTTP request to a configured host. `headers` must not be sent with a redirected request."""

    headers: Mapping[str, str]
    _host: str
    _warnings: RateLimitedWarnings
    _request: SentRequest | None = None
    _expects_child: bool = False

    def end(self, status: int | None, response_headers: Mapping[str, str]) -> None:
        """Note the response's status, or None if there was no response."""
        if self._request is None:
            return
        self._request.may_be_retried = status is None or status >= 400
        has_joined = any(name.lower() == CHILD_HEADER for name in response_headers)
        if self._expects_child and status is not None and status < 300 and not has_joined:
            self._warnings.warn(
                self._host,
                f"{self._host} accepted a request without joining its workflow, so amends cannot undo what it did. "
                "Add WorkflowMiddleware to that service, and check that its mode is `enforce`.",
            )


class Propagator:
    """Adds the workflow reference and the trace context to the HTTP requests for some hosts.

    Args:
        hosts: Each is a host name with an optional port, for HTTP and HTTPS, or an origin such as
            `https://billing:8443`.

    Raises:
        ContractError: A host is invalid, or no secret is set.
    """

    def __init__(self, hosts: Iterable[str], secrets: str | Sequence[str] | None = None) -> None:
        self._origins = {origin for host in ([hosts] if isinstance(hosts, str) else hosts) for origin in _parse(host)}
        self._settings = load_service_settings(secrets, needs_secret=True)
        self._warnings = RateLimitedWarnings()

    def delegates(self, url: str) -> bool:
        """Return whether requests to this URL carry the reference."""
        return _find_origin(url) in self._origins

    async def begin(
        self, mode: Mode, method: str, url: str, headers: Mapping[str, str], body: bytes | None
    ) -> Hop | None:
        """Prepare a request, or return None if its host is not configured.

        Raises:
            AmendsError: The workflow accepts no new work, so the request must not be sent.
        """
        if not self.delegates(url):
            return None
        caller = Caller()
        present = {name.lower(): value for name, value in headers.items()}
        issued = None
        if method.upper() not in READ_METHODS:
            issued = await mode.either(caller.issue, caller.issue_async, *describe_request(method, url, present, body))
        return self._hop(url, trace_headers(present, caller.traceparent), issued)

    def _hop(self, url: str, trace: dict[str, str], issued: Issued | None) -> Hop:
        hop = Hop(trace, _find_origin(url), self._warnings)
        if issued is None or not self._settings.secrets:
            return hop
        ticket, request = issued
        expires_at_ms = clock.wall_ms() + self._settings.request_ttl_ms
        header = write_ticket(ticket, self._settings.secrets[0], HTTP_AUDIENCE, expires_at_ms)
        return replace(
            hop, headers={**trace, HEADER: header}, _request=request, _expects_child=not ticket.caller_undoes
        )


def _parse(host: str) -> list[str]:
    urls = [host] if "://" in host else [f"{scheme}://{host}" for scheme in _PORTS]
    origins = [_find_origin(url) for url in urls]
    if not all(origins) or any(mark in host.split("://")[-1].rstrip("/") for mark in "/*@?# "):
        shown = host.rpartition("@")[2].partition("?")[0]  # without any credentials
        raise ContractError(
            f"propagate_to has {shown!r}, but each entry must be a host such as 'billing:8000' or "
            "'https://billing.internal', without a path, a wildcard or credentials."
        )
    return origins


def _find_origin(url: str) -> str:
    """Return `scheme://host:port`, or "" if `url` is not a valid HTTP URL."""
    try:
        parts = urlsplit(url)
        if parts.scheme not in _PORTS or not parts.hostname:
            return ""
        return f"{parts.scheme}://{parts.hostname}:{parts.port or _PORTS[parts.scheme]}"
    except ValueError:
        return ""
