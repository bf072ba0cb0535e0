"""Words the error for arguments that do not fit a tool as Python does, so that a decorator does not change it."""

from __future__ import annotations

import inspect
from collections.abc import Mapping
from typing import Any


def explain_mismatch(
    name: str, signature: inspect.Signature, arguments: tuple[Any, ...], keywords: Mapping[str, Any]
) -> TypeError | None:
    """Return the error that a function with this name and signature raises for the arguments, if there is one.

    An empty function is called in the tool's place. A tool below another decorator could accept the arguments and run.
    """
    parameters = [
        each.replace(annotation=each.empty, default=each.empty if each.default is each.empty else None)
        for each in signature.parameters.values()
    ]
    defined: dict[str, Any] = {}
    exec(f"def empty{inspect.Signature(parameters)}: pass", defined)  # noqa: S102 - it has only identifiers
    defined["empty"].__qualname__ = name
    try:
        defined["empty"](*arguments, **keywords)
    except TypeError as error:
        return error.with_traceback(None)
    return None
