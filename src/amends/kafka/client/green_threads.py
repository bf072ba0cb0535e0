"""Kafka clients for a process in which gevent or eventlet has replaced threads with greenlets.

librdkafka waits in C, which would stop every greenlet. Polls therefore do not wait there, but sleep between tries, so
their callbacks stay in the calling greenlet. Requests to a broker run in the library's pool of native threads.
"""

from __future__ import annotations

import functools
import importlib
import os
import sys
import time
from collections.abc import Callable
from concurrent.futures import Future
from typing import Any, cast

SLEEP_MIN_S = 0.001
SLEEP_MAX_S = 0.005

_BLOCKING = frozenset({"list_topics", "offsets_for_times", "get_watermark_offsets", "committed", "seek", "close"})


def cooperative[T](client: T) -> T:
    """Return `client`, wrapped so that it does not block other greenlets if threads are patched."""
    offload = _native_thread_pool()
    return client if offload is None else cast("T", _GreenClient(client, offload))


def result_of[T](future: Future[T], timeout_s: float) -> T:
    """Return the result of a future that librdkafka's own thread completes. That thread cannot wake a greenlet."""
    if _native_thread_pool() is None:
        return future.result(timeout_s)
    _try_until(future.done, timeout_s)
    return future.result(0)


class _GreenClient:
    def __init__(self, client: Any, offload: Callable[[Callable[[], Any]], Any]) -> None:
        self._client = client
        self._offload = offload
        self._pid = os.getpid()

    def __getattr__(self, name: str) -> Any:
        method = getattr(self._client, name)
        return functools.partial(self._in_native_thread, method) if name in _BLOCKING else method

    def poll(self, timeout_s: float) -> Any:
        def poll_once() -> Any:
            self._end_if_forked()
            return self._client.poll(0)

        time.sleep(0)  # a busy client must not starve the other greenlets
        return _try_until(poll_once, timeout_s)

    def _in_native_thread(self, method: Callable[..., Any], *arguments: Any, **keywords: Any) -> Any:
        def call() -> tuple[Any, Exception | None]:
            try:
                return method(*arguments, **keywords), None
            except Exception as error:  # the pools would print it
                return None, error

        self._end_if_forked()
        value, error = self._offload(call)
        if error is not None:
            raise error
        return value

    def _end_if_forked(self) -> None:
        """End the calling thread in a forked child. Unlike native threads, greenlets survive a fork."""
        if os.getpid() != self._pid:
            raise SystemExit


def _try_until(attempt: Callable[[], Any], timeout_s: float) -> Any:
    deadline = time.monotonic() + timeout_s
    sleep_s = SLEEP_MIN_S
    while _is_nothing(found := attempt()) and (left_s := deadline - time.monotonic()) > 0:
        time.sleep(min(sleep_s, left_s))
        sleep_s = min(2 * sleep_s, SLEEP_MAX_S)
    return found


def _is_nothing(found: object) -> bool:
    return found is None or (isinstance(found, int) and not found)  # a message without a value is false too


def _native_thread_pool() -> Callable[[Callable[[], Any]], Any] | None:
    """Return a function that runs its argument in a native thread, or None if threads are not patched."""
    if (monkey := sys.modules.get("gevent.monkey")) and monkey.is_module_patched("threading"):
        return _in_gevent_pool
    if (patcher := sys.modules.get("eventlet.patcher")) and patcher.is_monkey_patched("thread"):
        return _in_eventlet_pool
    return None


def _in_gevent_pool(call: Callable[[], Any]) -> Any:
    return importlib.import_module("gevent").get_hub().threadpool.apply(call)


def _in_eventlet_pool(call: Callable[[], Any]) -> Any:
    return importlib.import_module("eventlet.tpool").execute(call)
