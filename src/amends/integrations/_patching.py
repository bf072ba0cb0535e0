"""Wraps methods of other libraries for the whole process. `list_patches` shows which."""

from __future__ import annotations

import functools
import inspect
from collections.abc import Callable
from types import MethodType
from typing import Any

Wrapper = Callable[..., Any]
"""Receives the original method, and then its arguments."""

_names: list[str] = []


def patch(*targets: tuple[Any, str, Wrapper]) -> Callable[[], None]:
    """Wrap each named method of a class or function of a module, and return the function that removes the wrappers.

    They can be removed in any order with the patches of other libraries.
    """
    names = [_name(owner, name) for owner, name, _ in targets]

    def wrap(original: Any, wrapper: Wrapper) -> Any:
        if isinstance(original, classmethod):
            return classmethod(wrap(original.__func__, wrapper))

        @functools.wraps(original)
        def method(*arguments: Any, **keywords: Any) -> Any:
            return wrapper(original, *arguments, **keywords) if names else original(*arguments, **keywords)

        @functools.wraps(original)
        async def coroutine(*arguments: Any, **keywords: Any) -> Any:
            return await method(*arguments, **keywords)

        if inspect.isgeneratorfunction(original) or inspect.isasyncgenfunction(original):
            return _Stream(method, original)
        return coroutine if inspect.iscoroutinefunction(original) else method

    originals = [(owner, name, _find(owner, name), wrapper) for owner, name, wrapper in targets]
    patches = [(owner, name, original, wrap(original, wrapper)) for owner, name, original, wrapper in originals]
    for owner, name, _, wrapped in patches:
        setattr(owner, name, wrapped)
    _names.extend(names)

    def remove() -> None:
        while names:  # this also switches off a wrapper that another library has since wrapped
            _names.remove(names.pop())
        for owner, name, original, wrapped in patches:
            if vars(owner).get(name) is wrapped:
                setattr(owner, name, original)

    return remove


def list_patches() -> list[str]:
    """Return the qualified name of each method and function that amends has wrapped in this process."""
    return sorted(_names)


def _find(owner: Any, name: str) -> Any:
    return own if isinstance(own := vars(owner).get(name), classmethod) else getattr(owner, name)


def _name(owner: Any, name: str) -> str:
    return f"{owner.__module__}.{owner.__qualname__}.{name}" if isinstance(owner, type) else f"{owner.__name__}.{name}"


class _Stream:
    """Calls `method`, and has the attributes by which `inspect` recognises the generator function `original`.

    Libraries ask `inspect` whether a callback streams. A wrapper that is itself a generator would change when the
    method runs and how its stream is closed.
    """

    def __init__(self, method: Callable[..., Any], original: Callable[..., Any]) -> None:
        described = (*functools.WRAPPER_ASSIGNMENTS, "__code__", "__defaults__", "__kwdefaults__", "__globals__")
        functools.update_wrapper(self, original, described)
        self._method = method

    def __call__(self, /, *args: Any, **kwargs: Any) -> Any:
        return self._method(*args, **kwargs)

    def __get__(self, instance: object, owner: type | None = None) -> Callable[..., Any]:
        return self if instance is None else MethodType(self, instance)
