"""Wrappers that keep a function, coroutine or generator in one workflow, wherever it is called or resumed."""

from __future__ import annotations

import functools
import inspect
from collections.abc import AsyncGenerator, Awaitable, Callable, Generator
from contextlib import AbstractAsyncContextManager, AbstractContextManager, nullcontext
from typing import Any

from amends.tools.calling.blocks import Binding
from amends.tools.runner import Runner


def bind(function: Callable[..., Any], runner: Runner) -> Callable[..., Any]:
    """Return a function of the same kind as `function` whose tool calls go to `runner`."""
    if inspect.isgeneratorfunction(function):
        return bind_generator(function, lambda *_, **__: nullcontext(runner))
    if inspect.isasyncgenfunction(function):
        return bind_async_generator(function, lambda *_, **__: nullcontext(runner))

    @functools.wraps(function)
    async def bound_async(*arguments: Any, **keywords: Any) -> Any:
        with Binding(runner):
            return await function(*arguments, **keywords)

    @functools.wraps(function)
    def bound(*arguments: Any, **keywords: Any) -> Any:
        with Binding(runner):
            value = function(*arguments, **keywords)
        # A lambda or a decorator can return a body that has yet to run.
        if inspect.iscoroutine(value):
            return _awaited(value, runner)
        if inspect.isgenerator(value):
            return bind_generator(lambda: value, lambda: nullcontext(runner))()
        if inspect.isasyncgen(value):
            return bind_async_generator(lambda: value, lambda: nullcontext(runner))()
        return value

    return bound_async if inspect.iscoroutinefunction(function) else bound


def bind_generator(
    function: Callable[..., Any], scope: Callable[..., AbstractContextManager[Runner]]
) -> Callable[..., Any]:
    """Wrap a generator function. `scope` takes its arguments, spans its whole run and provides the runner."""

    @functools.wraps(function)
    def bound(*arguments: Any, **keywords: Any) -> Generator[Any, Any, Any]:
        with scope(*arguments, **keywords) as runner:
            generator = function(*arguments, **keywords)
            binding = Binding(runner)
            resume = generator.send
            value = None
            while True:
                try:
                    with binding:
                        item = resume(value)
                except StopIteration as stop:
                    return stop.value
                try:
                    value = yield item
                    resume = generator.send
                except GeneratorExit:
                    with binding:
                        generator.close()
                    raise
                except BaseException as error:
                    resume = generator.throw
                    value = error

    return bound


def bind_async_generator(
    function: Callable[..., Any], scope: Callable[..., AbstractAsyncContextManager[Runner]]
) -> Callable[..., Any]:
    """Async version of `bind_generator`."""

    @functools.wraps(function)
    async def bound(*arguments: Any, **keywords: Any) -> AsyncGenerator[Any, Any]:
        async with scope(*arguments, **keywords) as runner:
            generator = function(*arguments, **keywords)
            binding = Binding(runner)
            resume = generator.asend
            value = None
            while True:
                try:
                    with binding:
                        item = await resume(value)
                except StopAsyncIteration:
                    return
                try:
                    value = yield item
                    resume = generator.asend
                except GeneratorExit:
                    if not generator.ag_running:  # a loop that shuts down closes all its generators at once
                        with binding:
                            await generator.aclose()
                    raise
                except BaseException as error:
                    resume = generator.athrow
                    value = error

    return bound


async def _awaited(awaitable: Awaitable[Any], runner: Runner) -> Any:
    with Binding(runner):
        return await awaitable
