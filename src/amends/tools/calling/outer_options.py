"""Carry the options of a call through the decorators above a tool, so that those decorators still run."""

from __future__ import annotations

import functools
import inspect
from collections.abc import Awaitable, Callable, Iterator
from contextlib import contextmanager, suppress
from contextvars import ContextVar
from typing import Any, NoReturn

from amends.tools.calling.call import CallOptions
from amends.tools.errors import ContractError

Pending = tuple[Any, CallOptions] | None

pending: ContextVar[Pending] = ContextVar("amends_pending_options", default=None)
"""A tool, or a copy with another contract, and the options for its call, while the decorators above it run."""


@contextmanager
def holding(value: Pending) -> Iterator[None]:
    """Set `pending` inside the block."""
    token = pending.set(value)
    try:
        yield
    finally:
        pending.reset(token)


def through(outer: Callable[..., Any], tool: object, options: CallOptions) -> Callable[..., Any]:
    """Return a function that calls `outer`, such that the call of `tool` inside it gets `options`."""

    async def finish(result: Awaitable[Any]) -> Any:
        with holding((tool, options)):
            return await result

    def call(*args: Any, **kwargs: Any) -> Any:
        with holding((tool, options)):
            result = outer(*args, **kwargs)
        return finish(result) if inspect.iscoroutine(result) else result

    async def call_async(*args: Any, **kwargs: Any) -> Any:
        return await call(*args, **kwargs)

    return functools.update_wrapper(call_async if inspect.iscoroutinefunction(outer) else call, outer, updated=())


class ToolAttributes(dict[str, Any]):
    """The `__dict__` of a tool function, which gives each wrapper of the function an `options` method of its own.

    `functools.wraps` copies `__dict__`, and a copied `options` would call the tool without the wrapper. The copy reads
    through `__getitem__`, whereas attribute access does not. `options` must be a partial of a function and its owner.
    """

    def __iter__(self) -> Iterator[str]:  # without this override, `dict.update` would not call `__getitem__`
        return super().__iter__()

    def __getitem__(self, name: str) -> Any:
        value = super().__getitem__(name)
        if name != "options" or not isinstance(value, functools.partial):
            return value
        frame = inspect.currentframe()
        copier = None if frame is None else frame.f_back
        if copier is None or copier.f_code is not functools.update_wrapper.__code__:
            return _refuse
        wrapper = copier.f_locals["wrapper"]
        own = functools.partial(value.func, wrapper)
        with suppress(AttributeError, TypeError):  # the wrapper may be wrapped in turn
            wrapper.__dict__ = ToolAttributes({**dict(vars(wrapper).items()), **dict(self.items()), name: own})
        return own

    def __reduce__(self) -> tuple[Any, ...]:
        return type(self), (dict(self.items()),)


def _refuse(**_: object) -> NoReturn:
    raise ContractError(
        "`.options` would skip a decorator above this tool. Use `amends.tools.options(the_tool, ...)`, which runs it."
    )
