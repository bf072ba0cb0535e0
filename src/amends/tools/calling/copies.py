"""Copies a call's arguments, so that a tool that changes them does not change the call that is retried."""

from __future__ import annotations

import copy
import dataclasses
from collections.abc import Mapping
from typing import Any

from amends.schemas.payload.codec import copy_plain
from amends.schemas.payload.values import is_plain
from amends.tools.arguments.injected import is_context


def copy_arguments(arguments: Mapping[str, Any]) -> dict[str, Any]:
    """Return `arguments` with all containers, dataclasses and pydantic models copied, at any depth.

    Any other object, such as a client or a framework's context, is passed on as it is. So is a value that contains
    itself or cannot be copied.
    """
    copies: dict[str, Any] = {}
    for name, value in arguments.items():
        try:
            copies[name] = copy_plain(value) if is_plain(value) else _copy(value)
        except (RecursionError, TypeError, copy.Error):
            copies[name] = value
    return copies


def _copy(value: Any) -> Any:
    kind: type = type(value)
    if kind is dict:
        return {key: _copy(item) for key, item in value.items()}
    if kind is list or kind is tuple:
        return kind(_copy(item) for item in value)
    if kind is set or kind is bytearray:
        return value.copy()
    if dataclasses.is_dataclass(kind) and not is_context(value):
        names = [field.name for field in dataclasses.fields(value) if hasattr(value, field.name)]
    elif hasattr(kind, "__pydantic_fields_set__"):
        names = list(vars(value))
    else:
        return value
    made = copy.copy(value)
    for name in names:  # this also works if the class is frozen, and does not mark a model's field as set
        object.__setattr__(made, name, _copy(getattr(value, name)))
    if extra := getattr(value, "__pydantic_extra__", None):
        object.__setattr__(made, "__pydantic_extra__", _copy(extra))
    return made
