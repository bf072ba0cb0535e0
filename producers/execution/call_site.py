"""Reads from the stack where a program makes a call (see `deduplication.call_sites`)."""

from __future__ import annotations

import inspect
import sys
from types import CodeType, FrameType

_FRAMES_MAX = 8
_GENERATOR = inspect.CO_GENERATOR | inspect.CO_ASYNC_GENERATOR
_ENTERS = ("__enter__", "__aenter__", "enter_context", "enter_async_context")


def find_opener(frame: FrameType) -> CodeType:
    """Return the function that has a workflow's block. A context manager opens the workflow for its caller."""
    while frame.f_back is not None and (frame.f_code.co_flags & _GENERATOR or frame.f_code.co_name in _ENTERS):
        frame = frame.f_back
    return frame.f_code


def read_call_site(opener: CodeType | None) -> str | None:
    """Name the lines that lead from `opener` to the current call. Return None in another task or thread.

    Lines count from the start of their function, so a deployment that edits another function does not change the name.
    """
    lines: list[str] = []
    frame: FrameType | None = sys._getframe(1)
    while frame is not None:
        code = frame.f_code
        if len(lines) < _FRAMES_MAX and not frame.f_globals.get("__name__", "").startswith("amends."):
            lines.append(f"{code.co_qualname}:{(frame.f_lineno or 0) - code.co_firstlineno}")
        if code is opener:
            return " ".join(lines) if lines else None
        frame = frame.f_back
    return None
