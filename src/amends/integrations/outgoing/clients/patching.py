"""Wraps methods of another library's classes, so that the wrappers can be removed in any order with other patches."""

from __future__ import annotations

import functools
import inspect
from collections.abc import Callable
from typing import Any

Wrapper = Callable[..., Any]
"""Receives the original method, and then its arguments."""


def patch(*targets: tuple[Any, str, Wrapper]) -> Callable[[], None]:
    """Wrap each named method of a class or function of a module, and return the function that removes the wrappers."""
    is_on = True

    def wrap(original: Any, wrapper: Wrapper) -> Any:
        @functools.wraps(original)
        def method(*arguments: Any, **keywords: Any) -> Any:
            return wrapper(original, *arguments, **keywords) if is_on else original(*arguments, **keywords)

        @functools.wraps(original)
        async def coroutine(*arguments: Any, **keywords: Any) -> Any:
            return await method(*arguments, **keywords)

        return coroutine if inspect.iscoroutinefunction(original) else method

    originals = [(owner, name, getattr(owner, name), wrapper) for owner, name, wrapper in targets]
    patches = [(owner, name, original, wrap(original, wrapper)) for owner, name, original, wrapper in originals]
    for owner, name, _, wrapped in patches:
        setattr(owner, name, wrapped)

    def remove() -> None:
        nonlocal is_on
        is_on = False  # for a wrapper that another library has since wrapped, and that must stay in place
        for owner, name, original, wrapped in patches:
            if vars(owner).get(name) is wrapped:
                setattr(owner, name, original)

    return remove
