"""The output of `amends up`, and the signals that stop it."""

from __future__ import annotations

import signal
import time
from contextlib import suppress

import typer

from amends.schemas.text import escape_lines

REPEAT_AFTER_S = 1.0
"""A launcher may forward a Ctrl-C that this process has also received. That must not count as a second one."""


def say(text: str) -> None:
    with suppress(OSError):  # a closed terminal must not prevent an orderly stop
        typer.echo(escape_lines(text))


def say_event(text: str) -> None:
    say(f"{time.strftime('%H:%M:%S')} {text}")


class StopSignals:
    """Records Ctrl-C, SIGTERM and a closed terminal. While `interrupts` is set, the first raises KeyboardInterrupt."""

    def __init__(self) -> None:
        self.interrupts = True
        self.is_repeated = False
        self._first_at: float | None = None
        signal.signal(signal.SIGINT, self._receive)
        signal.signal(signal.SIGTERM, self._receive)
        if signal.getsignal(signal.SIGHUP) is not signal.SIG_IGN:  # as under nohup
            signal.signal(signal.SIGHUP, self._receive)

    def check(self) -> None:
        """Raise KeyboardInterrupt if a signal has arrived."""
        if self._first_at is not None:
            raise KeyboardInterrupt

    def _receive(self, *_: object) -> None:
        if self._first_at is not None:
            self.is_repeated = time.monotonic() - self._first_at > REPEAT_AFTER_S
            return
        self._first_at = time.monotonic()
        if self.interrupts:
            raise KeyboardInterrupt
