"""Marks code whose outgoing requests are not steps: handlers, pre-flight checks and recorder steps."""

from __future__ import annotations

import inspect
import weakref
from collections.abc import Awaitable, Callable
from contextvars import ContextVar
from typing import Any

from amends.tools.calling.blocks import active_runner

_innermost: ContextVar[exempt | None] = ContextVar("amends_exempt", default=None)


class exempt:  # noqa: N801 - used like a function
    """A block whose requests are not intercepted. A workflow that is opened inside it records its own."""

    __slots__ = ("_around", "_is_open", "_runner")

    def __enter__(self) -> None:
        self._around = _innermost.get()
        self._runner = active_runner.get()
        self._is_open = True
        _innermost.set(self)

    def __exit__(self, *_: object) -> None:
        self._is_open = False  # for the contexts that copied this one, and for a generator that moved to another
        if _innermost.get() is self:
            _innermost.set(self._around)


def in_exempt_code() -> bool:
    """Return whether the caller is inside `exempt` or `call_exempt`."""
    block = _innermost.get()
    while block is not None and not block._is_open:
        block = block._around
    return block is not None and block._runner is active_runner.get()


def call_exempt(function: Callable[..., Any], /, *arguments: Any, **keywords: Any) -> Any:
    """Call `function` inside `exempt`. If it returns a coroutine, that is exempt too."""
    with exempt():
        value = function(*arguments, **keywords)
    if not inspect.iscoroutine(value):
        return value
    wrapper = _await_exempt(value)
    weakref.finalize(wrapper, value.close).atexit = False  # closing a wrapper that never started does not reach it
    return wrapper


async def _await_exempt(value: Awaitable[Any]) -> Any:
    with exempt():
        return await value
