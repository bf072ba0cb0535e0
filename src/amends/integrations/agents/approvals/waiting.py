"""Waits for operators to decide on the calls of a paused run. Any process can do this, and nothing is written."""

from __future__ import annotations

import asyncio
import inspect
import logging
import threading
from collections.abc import Callable
from contextlib import ExitStack, closing

from amends.integrations.agents.approvals.held_calls import read_requests
from amends.integrations.agents.approvals.requests import (
    ApprovalRequest,
    HeldStep,
    RecordedRequest,
    find_list,
    find_requests,
    judge_request,
    list_steps,
)
from amends.producers import Runtime
from amends.producers.extension import SharedCondition, check_id, clock, recording_runtime
from amends.producers.extension.model import NEWEST, filter_by_run
from amends.schemas.commands import StatusRecord
from amends.tools.definition.durations import Duration, duration_ms

logger = logging.getLogger(__name__)

Requests = tuple[ApprovalRequest, ...]

_EXPIRY_CHECK_MS = 1_000  # no status record announces that a request has expired


def wait_for_approvals(workflow_id: str, *, within: Duration | None = None, runtime: Runtime | None = None) -> Requests:
    """Wait until no approval request of a paused run is pending, and return its requests with their states.

    The requests of its sub-agents are included. The result is empty if the run waits for no operator.

    Args:
        workflow_id: The `workflow_id` of the paused run.
        within: How long to wait, after which some requests are still `pending`. By default, the wait lasts until each
            request is decided or has expired, or the workflow is rolled back. With 0, this only reads the requests.
        runtime: The settings and ledger to use. Defaults to `default_runtime()`.

    Raises:
        LookupError: No processor has reported on a workflow with this id.
        LedgerUnavailable: The ledger cannot be read.
    """
    with closing(_Watch(workflow_id, within, runtime)) as watch:
        watch.open()
        return watch.wait()


async def wait_for_approvals_async(
    workflow_id: str, *, within: Duration | None = None, runtime: Runtime | None = None
) -> Requests:
    """Async version of `wait_for_approvals`. It occupies no thread while it waits."""
    with closing(_Watch(workflow_id, within, runtime)) as watch:
        await asyncio.to_thread(watch.open)
        while (left_ms := watch.next_wait_ms()) > 0:
            await watch.changed.wait_async(watch.is_over, left_ms)
        return watch.requests()


def watch_approvals(
    workflow_id: str, callback: Callable[[Requests], object], *, runtime: Runtime | None = None
) -> Callable[[], None]:
    """Call `callback` once, in a thread of its own, with what `wait_for_approvals` would return.

    The callback may resume the run. A watch ends with its process, so start it again after a restart: it then also
    reports the decisions that were made in the meantime.

    Returns:
        A function that cancels the watch.

    Raises:
        LookupError, LedgerUnavailable: As for `wait_for_approvals`.
    """
    if not callable(callback) or inspect.iscoroutinefunction(callback):
        raise TypeError(f"callback must be a plain function, not {callback!r}. Await wait_for_approvals_async instead.")
    watch = _Watch(workflow_id, None, runtime)
    watch.open()

    def deliver() -> None:
        try:
            with closing(watch):
                requests = watch.wait()
                is_cancelled = watch.is_closed
            if not is_cancelled:
                callback(requests)
        except Exception:
            logger.exception("the callback for the approvals of workflow %r raised an exception", workflow_id)

    threading.Thread(target=deliver, name="amends-approvals", daemon=True).start()
    return watch.close


class _Watch:
    """Follows the status records of the workflows in which a paused run has requests."""

    def __init__(self, workflow_id: str, within: Duration | None, runtime: Runtime | None) -> None:
        check_id(workflow_id)
        self._until_ms: int | None = None
        if within is not None:
            within_ms = 0 if within == 0 else duration_ms(within)  # a duration must be positive
            self._until_ms = clock.elapsed_ms() + within_ms
        self._id = workflow_id
        self._runtime = recording_runtime(runtime)
        self._recorded: list[RecordedRequest] = []
        self._statuses: dict[str, StatusRecord] = {}
        self._following = ExitStack()
        self._lock = threading.Lock()
        self.changed = SharedCondition()
        self.is_closed = False

    def open(self) -> None:
        """Read the requests and subscribe to their workflows. Blocks."""
        if self._runtime is None:  # in off mode, nothing waits for an approval
            return
        ledger = self._runtime.ledger
        id = self._id
        with ExitStack() as following:
            following.callback(ledger.follow(id, self._observe))
            if (status := ledger.last_status(id)) is None:
                raise LookupError(f"There is no workflow {id!r}. Pass the `workflow_id` of the paused run.")
            self._observe(status)
            first = status.workflow_offset
            history = filter_by_run(ledger.history(id, first, NEWEST), first)
            listed_at, listed = find_list(history)
            # A call that is waiting in place is on no list yet.
            later = [step for step, (offset, _) in find_requests(history).items() if offset > listed_at]
            steps = [*list_steps(listed), *(HeldStep(id, first, step) for step in later)]
            self._recorded = read_requests(ledger, steps, {id: history})
            for child in {each.step.workflow_id for each in self._recorded} - {id}:
                following.callback(ledger.follow(child, self._observe))
                self._observe(ledger.last_status(child))
            with self._lock:
                if not self.is_closed:
                    self._following = following.pop_all()

    def close(self) -> None:
        with self._lock:
            following = self._following
            self._following = ExitStack()
            self.is_closed = True
        following.close()
        self.changed.announce()

    def _observe(self, status: StatusRecord | None) -> None:
        if status is not None:
            with self._lock:
                if self._statuses.get(status.workflow_id, status).folded_to <= status.folded_to:
                    self._statuses[status.workflow_id] = status
            self.changed.announce()

    def requests(self) -> Requests:
        now_ms = clock.wall_ms()
        return tuple(judge_request(each, self._statuses.get(each.step.workflow_id), now_ms) for each in self._recorded)

    def is_over(self) -> bool | None:
        """Return True if the wait is over, and otherwise None, on which `SharedCondition` goes on waiting."""
        return self.is_closed or all(request.state != "pending" for request in self.requests()) or None

    def next_wait_ms(self) -> int:
        """Return how long to wait for the next change, which is not positive if the wait is over."""
        if self.is_over():
            return 0
        if self._until_ms is None:
            return _EXPIRY_CHECK_MS
        return min(_EXPIRY_CHECK_MS, self._until_ms - clock.elapsed_ms())

    def wait(self) -> Requests:
        while (left_ms := self.next_wait_ms()) > 0:
            self.changed.wait(self.is_over, left_ms)
        return self.requests()
