"""Converts between the arguments of a function call and the arguments by name that a contract reads. No I/O."""

from __future__ import annotations

import inspect
from collections.abc import Callable, Mapping, Sequence
from typing import Any

from amends.common.annotations import read_signature

_Kind = inspect.Parameter


def name_arguments(function: Callable[..., Any], args: Sequence[Any], kwargs: Mapping[str, Any]) -> dict[str, Any]:
    """Return a call's arguments by name, with their defaults. `*args` is one argument, and `**kwargs` is flattened.

    A required parameter may be missing, because the key argument is added later.

    Raises:
        TypeError: The function does not take these arguments.
    """
    signature = read_signature(function)
    bound = signature.bind_partial(*args, **kwargs)
    bound.apply_defaults()
    named: dict[str, Any] = {}
    for name, value in bound.arguments.items():
        named.update(value if signature.parameters[name].kind is _Kind.VAR_KEYWORD else {name: value})
    return named


def split_arguments(function: Callable[..., Any], named: Mapping[str, Any]) -> tuple[tuple[Any, ...], dict[str, Any]]:
    """Return the positional and keyword arguments for a call, with as many positional ones as possible."""
    args: list[Any] = []
    kwargs = dict(named)
    for name, parameter in read_signature(function).parameters.items():
        if parameter.kind in (_Kind.KEYWORD_ONLY, _Kind.VAR_KEYWORD) or name not in kwargs:
            break
        value = kwargs.pop(name)
        args.extend(value if parameter.kind is _Kind.VAR_POSITIONAL else [value])
    return tuple(args), kwargs
