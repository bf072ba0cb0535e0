"""Lets one body serve synchronous and asynchronous callers.

The body is a coroutine function that awaits only its `Mode` and other such bodies. With `SYNC`, none of these suspends,
so `complete` runs it to its end in the caller's thread, without an event loop.
"""

from __future__ import annotations

import asyncio
import time
from collections.abc import Awaitable, Callable, Coroutine
from typing import Any, cast

from amends.schemas._record import Record


class Mode(Record):
    """How a body waits."""

    is_async: bool

    async def either[**P, T](
        self, plain: Callable[P, T], awaited: Callable[P, Awaitable[T]], *args: P.args, **kwargs: P.kwargs
    ) -> T:
        """Call the one of two equivalent functions that suits the caller."""
        return await awaited(*args, **kwargs) if self.is_async else plain(*args, **kwargs)

    async def blocking[**P, T](self, function: Callable[P, T], *args: P.args, **kwargs: P.kwargs) -> T:
        """Call a function that blocks. For an asynchronous caller, it runs in a thread."""
        return await asyncio.to_thread(function, *args, **kwargs) if self.is_async else function(*args, **kwargs)

    async def result(self, returned: Any) -> Any:
        """Return the result of a call that gives an asynchronous caller an awaitable."""
        return await returned if self.is_async else returned

    def bind(self, body: Callable[..., Coroutine[Any, Any, Any]]) -> Callable[..., Any]:
        """Return the plain or the `async` function that runs `body` with this mode as its first argument."""

        async def awaited(*args: Any, **kwargs: Any) -> Any:
            return await body(self, *args, **kwargs)

        return awaited if self.is_async else lambda *args, **kwargs: complete(body(self, *args, **kwargs))

    async def sleep(self, seconds: float) -> None:
        """Wait."""
        await asyncio.sleep(seconds) if self.is_async else time.sleep(seconds)  # noqa: ASYNC251

    async def enter(self, manager: Any) -> None:
        """Enter a context manager that supports both `with` and `async with`."""
        await self.either(manager.__enter__, manager.__aenter__)

    async def exit(self, manager: Any, error: BaseException | None = None) -> None:
        """Leave such a context manager."""
        await self.either(manager.__exit__, manager.__aexit__, None if error is None else type(error), error, None)


SYNC = Mode(is_async=False)
ASYNC = Mode(is_async=True)


def complete[T](body: Coroutine[Any, Any, T]) -> T:
    """Run a body that was given `SYNC`, and return its result."""
    try:
        body.send(None)
    except StopIteration as end:
        return cast("T", end.value)
    except RuntimeError as error:
        if isinstance(error.__cause__, StopIteration) and str(error) == "coroutine raised StopIteration":
            raise error.__cause__ from None  # a tool's own exception
        raise
    raise AssertionError("a body in synchronous mode has awaited something other than its mode")
