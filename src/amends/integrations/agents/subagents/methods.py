"""Replaces a method of a framework's own class for the whole process."""

from __future__ import annotations

import functools
from collections.abc import Callable
from types import MethodType
from typing import Any


def replace_method(owner: type, name: str, wrapper: Callable[..., Any]) -> None:
    """Have `wrapper`, a plain function, answer the calls of a method that may be a generator function.

    Libraries ask `inspect` whether a callback streams, and must get the same answer as before. A wrapper that is itself
    a generator would change when the method runs and how its stream is closed.
    """
    setattr(owner, name, _Method(wrapper, getattr(owner, name)))


class _Method:
    """Calls `wrapper`, and has the attributes by which `inspect` recognises `original`."""

    def __init__(self, wrapper: Callable[..., Any], original: Callable[..., Any]) -> None:
        described = (*functools.WRAPPER_ASSIGNMENTS, "__code__", "__defaults__", "__kwdefaults__", "__globals__")
        functools.update_wrapper(self, original, described)
        self._wrapper = wrapper

    def __call__(self, /, *args: Any, **kwargs: Any) -> Any:
        return self._wrapper(*args, **kwargs)

    def __get__(self, instance: object, owner: type | None = None) -> Callable[..., Any]:
        return self if instance is None else MethodType(self, instance)
