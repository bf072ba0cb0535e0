"""Orders whose undos always fail, beside healthy orders of the same tool.

The broken records are mended only after every healthy undo is overdue, so that the run can end.
"""

from __future__ import annotations

from random import Random

from tests.simulation.external_services import KEY, AppliedEffect, Kind, Tool
from tests.simulation.scripts import Script

from amends.processors.model.config import BreakerConfig

BREAKER = BreakerConfig(pause_ms=200, pause_cap_ms=2_000, incident_ms=1_000)
"""As with the defaults, the longest pause equals an undo's longest backoff."""
CALM_FROM_MS = 70_000
"""By then, the last freeze and the last outage of the ledger have ended."""
HEALTHY_WAIT_MAX_MS = 15 * BREAKER.pause_cap_ms
"""A healthy undo that has met a fault takes turns with all the broken ones."""
MENDED_AT_MS = 120_000

_TOOL = Tool("shared-tool", Kind(KEY, KEY, probe=True, has_default_attempts=True))


def draw_orders(rng: Random) -> list[Script]:
    """Return failing workflows: enough broken ones to open the breaker, and healthy ones before and after that."""
    starts_ms = {f"broken{number}": rng.randrange(10_000) for number in range(rng.randint(5, 8))}
    starts_ms |= {"healthy0": rng.randrange(30_000), "healthy1": CALM_FROM_MS + rng.randrange(10_000)}
    return [Script(id, (_TOOL,), fails_at_the_end=True, starts_after_ms=ms) for id, ms in starts_ms.items()]


def is_broken(workflow_id: str, elapsed_ms: int) -> bool:
    return workflow_id.startswith("broken") and elapsed_ms < MENDED_AT_MS


def is_healthy(effect: AppliedEffect) -> bool:
    return effect.subject.startswith("healthy")
