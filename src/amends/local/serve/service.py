"""One service of `amends serve`, and its current process."""

from __future__ import annotations

import sys
from collections.abc import Mapping, Sequence
from dataclasses import dataclass, field

from amends.local.supervision.child_process import Child


@dataclass(slots=True)
class Service:
    """An `amends` command that runs until SIGTERM.

    Attributes:
        url: Where it serves `/healthz` and `/livez`.
        is_essential: Whether undos stop without it.
        stop_ms: How long it may take to exit after SIGTERM.
        child: Its process, or None before it starts and while it waits for a restart.
    """

    name: str
    arguments: Sequence[str]
    environment: Mapping[str, str] = field(repr=False)
    url: str
    is_essential: bool = False
    stop_ms: int = 30_000
    child: Child | None = None

    def start(self) -> None:
        # Without -P, a file such as email.py in the user's directory would replace a module that amends imports.
        command = [sys.executable, "-P", "-u", "-m", "amends.console.main", self.name, *self.arguments]
        self.child = Child(command, environment=self.environment, stdout=None, stderr=None)
