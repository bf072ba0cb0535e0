"""Remembers that a console is down, so that later lane checks go to Kafka without waiting for it.

With `AMENDS_CONSOLE__URL`, the gate asks the console, and also fails if an operator has paused the lane or the tool.
Without it, the gate asks Kafka for the members of the lane's consumer group, and cannot see pauses. That needs the ACL
`Describe` on the group, which `amends acls` grants to agents.

The gate also asks Kafka, and logs a warning, if the console is down, lags, rejects the request or takes more than a
quarter of `within`. The process then stays with Kafka until the console answers in the background, so later workflows
do not wait for it.

A compensator that was killed counts until its session expires. Lanes count as served in a sandbox.
"""

from __future__ import annotations

import logging
import threading
import time

from amends.integrations.gate.console import Console
from amends.integrations.gate.parallel import CheckFailed
from amends.tools.calling.exemption import exempt

logger = logging.getLogger(__name__)

PROBE_EVERY_S = 5.0


class ConsoleOutages:
    """The consoles that have failed to answer this process. It has no lock that a fork could copy."""

    def __init__(self) -> None:
        self._probe_at: dict[str, float] = {}  # by URL

    def begin(self, console: Console, reason: str) -> None:
        """Note that the console gave no current answer."""
        if console.url not in self._probe_at:
            logger.warning(
                "the gate checks lanes with Kafka, and cannot see operators' pauses, until the console recovers: %s",
                reason,
            )
        self._probe_at[console.url] = time.monotonic() + PROBE_EVERY_S

    def is_usable(self, console: Console) -> bool:
        """Return whether to ask the console. During an outage, occasionally try it in the background."""
        probe_at = self._probe_at.get(console.url)
        if probe_at is not None and time.monotonic() >= probe_at:
            self._probe_at[console.url] = time.monotonic() + PROBE_EVERY_S
            threading.Thread(target=self._probe, args=(console,), name="amends-check", daemon=True).start()
        return probe_at is None

    def _probe(self, console: Console) -> None:
        try:
            with exempt():
                console.read("/pauses")
        except CheckFailed:
            return
        if self._probe_at.pop(console.url, None) is not None:
            logger.info("the gate checks lanes with the console at %s again", console.url)


console_outages = ConsoleOutages()
