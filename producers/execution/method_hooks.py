"""Wraps a method of another library's class, for all its instances and subclasses."""

from __future__ import annotations

import functools
import gc
import inspect
from collections.abc import Callable
from contextlib import AbstractContextManager
from typing import Any

_STATEMENTS = ("query", "sql", "operation", "statement", "command")  # the drivers' names for that parameter


def wrap(owner: type, name: str, around: Callable[..., AbstractContextManager[None]]) -> None:
    """Run each call inside the context that `around` returns for its arguments."""
    original = getattr(owner, name)

    def method(*arguments: Any, **keywords: Any) -> Any:
        with around(*arguments, *_list_values(keywords)):
            return original(*arguments, **keywords)

    async def coroutine(*arguments: Any, **keywords: Any) -> Any:
        with around(*arguments, *_list_values(keywords)):
            return await original(*arguments, **keywords)

    def generator(*arguments: Any, **keywords: Any) -> Any:
        with around(*arguments, *_list_values(keywords)):
            return (yield from original(*arguments, **keywords))

    is_generator = inspect.isgeneratorfunction(original)
    wrapper = generator if is_generator else coroutine if inspect.iscoroutinefunction(original) else method
    wrapper = functools.wraps(original)(wrapper)
    try:
        setattr(owner, name, wrapper)
    except TypeError:  # a type that is written in C refuses that, so its namespace is changed directly
        from ctypes import py_object, pythonapi

        gc.get_referents(vars(owner))[0][name] = wrapper
        pythonapi.PyType_Modified(py_object(owner))  # this clears the interpreter's caches of its methods


def _list_values(keywords: dict[str, Any]) -> list[Any]:
    """Return the keyword arguments with the statement first, as it is among positional ones."""
    return [keywords[name] for name in sorted(keywords, key=lambda name: name not in _STATEMENTS)] if keywords else []
