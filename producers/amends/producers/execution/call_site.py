"""Reads from the stack where a program makes a call (see `deduplication.call_sites`)."""

from __future__ import annotations

import sys
from types import CodeType, FrameType

_FRAMES_MAX = 8


def read_call_site(opener: CodeType | None) -> str:
    """Name the lines that lead to the current call, from the function `opener`, which has opened the workflow.

    Lines count from the start of their function, so a deployment that edits another function does not change the name.
    """
    lines: list[str] = []
    frame: FrameType | None = sys._getframe(1)
    while frame is not None and len(lines) < _FRAMES_MAX:
        code = frame.f_code
        if not frame.f_globals.get("__name__", "").startswith(("amends.", "asyncio.")):
            lines.append(f"{code.co_qualname}:{(frame.f_lineno or 0) - code.co_firstlineno}")
        frame = None if code is opener else frame.f_back
    return " ".join(lines)
