"""Prints the demo's timeline. Thread-safe."""

from __future__ import annotations

import sys
import threading
import time
from typing import TextIO

COLOURS = {
    "agent": "36",
    "compensator": "32",
    "processor": "34",
    "demo": "33",
    "service": "35",
    "checkout": "35",
    "operator": "34",
}


class Timeline:
    """Prints lines of the form `seconds  who  what`, in colour if the output is a terminal."""

    def __init__(self, output: TextIO | None = None, *, several: bool = False) -> None:
        self._output = output if output is not None else sys.stdout
        self._several = several
        self._lock = threading.Lock()
        self._start_s = time.monotonic()

    def say(self, who: str, what: str, workflow_id: str = "") -> None:
        """Print one timeline line, with the workflow id if the scenario has several workflows."""
        elapsed_s = time.monotonic() - self._start_s
        about = f"{workflow_id}: " if self._several and workflow_id else ""
        self._print(f"{elapsed_s:7.2f} s  {self._colourise(who, who.ljust(12))} {about}{what}")

    def heading(self, text: str) -> None:
        """Print a heading after a blank line."""
        self._print(f"\n{text}")

    def line(self, text: str) -> None:
        """Print text without a timestamp."""
        self._print(text)

    def _print(self, text: str) -> None:
        with self._lock:
            print(text, file=self._output, flush=True)

    def _colourise(self, who: str, text: str) -> str:
        colour = COLOURS.get(who)
        return f"\033[{colour}m{text}\033[0m" if colour and self._output.isatty() else text
