"""Runs checks in parallel within one time budget, and remembers passes for a short time.

Each check has a daemon thread, and a coroutine also has an event loop of its own. A check that hangs, blocks or ignores
its cancellation is therefore left behind without holding up the agent's event loop or the process's exit.

Create asynchronous clients inside the check. If a check raises an exception, only its type and line are reported.

A gate reuses a pass of `reachable`, `credentials`, `undo_credentials` or `lane` for five seconds (`cache`), unless the
check reads a call's arguments. Create the gate once to benefit from that. Nothing else is cached.
"""

from __future__ import annotations

import asyncio
import contextvars
import inspect
import threading
import time
from collections.abc import Awaitable, Callable, Hashable, Sequence
from concurrent.futures import Future, ThreadPoolExecutor
from dataclasses import dataclass
from typing import Any

from amends.common.errors import SettingsWrong
from amends.common.threads import join_within
from amends.compensators.checks.rules import describe_exception, why_answer_fails
from amends.kafka.errors import KafkaFault
from amends.tools.calling.exemption import exempt

CACHED_MAX = 1_000


class CheckFailed(Exception):  # noqa: N818 - named after the condition
    """Ends a built-in check. The message is its reason, and has no secrets."""


@dataclass(frozen=True, slots=True)
class Check:
    """One check, ready to run.

    Attributes:
        subject: What it is about, such as a tool or a lane, for the reason.
        run: Returns None or a reason, or an awaitable of either.
        cache_key: Identifies a check whose pass holds for other workflows too. None if it depends on this one.
    """

    name: str
    subject: str
    run: Callable[[], object]
    cache_key: Hashable | None = None


class PassCache:
    """The checks that have passed in the last `lasting_ms`. Thread-safe, and without a lock that a fork could copy."""

    def __init__(self, lasting_ms: int) -> None:
        self._lasting_s = lasting_ms / 1000
        self._passed_at: dict[Hashable, float] = {}

    def has(self, check: Check) -> bool:
        at = self._passed_at.get(check.cache_key)
        return at is not None and time.monotonic() - at < self._lasting_s

    def add(self, check: Check) -> None:
        if check.cache_key is not None:
            if len(self._passed_at) >= CACHED_MAX:
                self._passed_at = {}
            self._passed_at[check.cache_key] = time.monotonic()


def run_checks(checks: Sequence[Check], cache: PassCache, started: float, within_ms: int) -> dict[str, str]:
    """Return the reasons of the failed checks by name, at most `within_ms` after the monotonic time `started`."""
    deadline = started + within_ms / 1000
    due = [check for check in checks if not cache.has(check)]
    late = f"it did not finish within {within_ms / 1000:g} s"
    reasons: list[str | None] = [late] * len(due)

    def run(at: int) -> None:
        reason = _run_check(due[at], deadline, late)
        if time.monotonic() <= deadline:
            reasons[at] = reason

    threads = [
        threading.Thread(target=contextvars.copy_context().run, args=(run, at), name="amends-check", daemon=True)
        for at in range(len(due))
    ]
    for thread in threads:
        thread.start()
    for thread in threads:
        join_within(thread, max(0, deadline - time.monotonic()))
    failures: dict[str, dict[str, list[str]]] = {}
    for check, reason in zip(due, list(reasons), strict=True):
        if reason is None:
            cache.add(check)
        else:
            failures.setdefault(check.name, {}).setdefault(reason, []).append(check.subject)
    return {name: "; ".join(_describe(*each) for each in found.items()) for name, found in failures.items()}


def _describe(reason: str, subjects: list[str]) -> str:
    first, *others = dict.fromkeys(subjects)
    subject = f"{first} and {len(others)} more" if others else first
    return f"{subject}: {reason}" if first else reason


def _run_check(check: Check, deadline: float, late: str) -> str | None:
    try:
        with exempt():
            answer = check.run()
            if inspect.isawaitable(answer):
                answer = asyncio.run(_await_until(answer, deadline, late))
    except (CheckFailed, KafkaFault, SettingsWrong) as error:
        return str(error)
    except BaseException as error:
        return describe_exception(error)
    return why_answer_fails(answer)


class _DaemonExecutor(ThreadPoolExecutor):
    """Runs `asyncio.to_thread` and name lookups in daemon threads. Python joins a pool's own threads at exit."""

    def submit(self, function: Callable[..., Any], /, *arguments: Any, **keywords: Any) -> Future[Any]:
        future: Future[Any] = Future()

        def run() -> None:
            if future.set_running_or_notify_cancel():
                try:
                    future.set_result(function(*arguments, **keywords))
                except BaseException as error:
                    future.set_exception(error)

        threading.Thread(target=run, name="amends-check", daemon=True).start()
        return future


async def _await_until(answer: Awaitable[object], deadline: float, late: str) -> object:
    asyncio.get_running_loop().set_default_executor(_DaemonExecutor())
    try:
        async with asyncio.timeout(deadline - time.monotonic()) as limit:
            return await answer
    except TimeoutError:
        if limit.expired():
            return late
        raise
