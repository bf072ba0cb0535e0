"""The ways to receive the result of a write: a callback, a blocked thread and a coroutine."""

from __future__ import annotations

import asyncio
import contextlib
import logging
import threading
from collections.abc import Callable, Sequence
from typing import Any

from amends.kafka.errors import WriteError
from amends.kafka.produce.producer import DeliveryWaiter
from amends.kafka.records import Ack

logger = logging.getLogger(__name__)

OnDone = Callable[[Ack | WriteError], None]


class CallbackWaiter(DeliveryWaiter):
    """Passes the result to a callback."""

    __slots__ = ("_on_done",)

    def __init__(self, on_done: OnDone) -> None:
        self._on_done = on_done

    def deliver(self, result: Ack | WriteError) -> None:
        try:
            self._on_done(result)
        except Exception:
            # This thread delivers every result, so a bug in one callback must not stop it.
            logger.exception("on_done raised")


class ThreadWaiter(DeliveryWaiter):
    """Lets a thread block until the result arrives."""

    __slots__ = ("_pending", "_result")

    def __init__(self) -> None:
        self._pending = threading.Lock()  # held until the result arrives; an Event costs ten times as much
        self._pending.acquire()
        self._result: Ack | WriteError | None = None

    def deliver(self, result: Ack | WriteError) -> None:
        self._result = result
        self._pending.release()

    def wait(self) -> Ack:
        self._pending.acquire()
        return _ack_or_raise(self._result)


class AsyncWaiter(DeliveryWaiter):
    """Completes an asyncio future. Results for the same event loop are delivered together."""

    __slots__ = ("future", "loop")

    def __init__(self, loop: asyncio.AbstractEventLoop) -> None:
        self.loop = loop
        self.future: asyncio.Future[Ack] = loop.create_future()

    def deliver(self, result: Ack | WriteError) -> None:
        self.deliver_batch([(self, result)])

    def deliver_batch(self, answers: Sequence[tuple[DeliveryWaiter, Ack | Exception]]) -> None:
        # A closed loop has no waiters left.
        with contextlib.suppress(RuntimeError):
            self.loop.call_soon_threadsafe(_complete_futures, answers)


def _complete_futures(answers: Sequence[Any]) -> None:
    for waiter, result in answers:
        if waiter.future.done():
            continue
        if isinstance(result, Ack):
            waiter.future.set_result(result)
        else:
            waiter.future.set_exception(result)


def _ack_or_raise(result: Ack | WriteError | None) -> Ack:
    if isinstance(result, Ack):
        return result
    assert result is not None
    raise result
