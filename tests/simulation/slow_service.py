"""A service that is slower than its contracts say, and a user who pays again after the agent has replied."""

from __future__ import annotations

from functools import partial
from typing import TYPE_CHECKING

from tests.simulation.external_services import Tool

if TYPE_CHECKING:
    from tests.simulation.pipeline import Pipeline

LANDS_AFTER_MS = (2_000, 10_000, 25_000, 90_000, 500_000)
PAYS_AGAIN_AFTER_MS = (500, 3_000, 8_000, 30_000, 200_000)


class SlowService:
    """Delays unanswered requests, and knows when the last of them lands."""

    def __init__(self, pipeline: Pipeline) -> None:
        self._pipeline = pipeline
        self.busy_until_ms = 0

    def draw_delay_ms(self, sender: str) -> int:
        """Return how late the unanswered request of an attempt lands, or 0 if it lands in time."""
        pipeline = self._pipeline
        if not pipeline.happens(pipeline.mix.lands_late):
            return 0
        delay_ms = pipeline.rng.choice(LANDS_AFTER_MS)
        pipeline.world.late_senders.add(sender)
        pipeline.schedule.log("service", f"queues the request of {sender} for {delay_ms} ms")
        self.busy_until_ms = max(self.busy_until_ms, pipeline.schedule.now_ms + delay_ms + 1)
        pipeline.schedule.after(delay_ms + 1, lambda: None)  # the run can end only at a scheduled action
        return delay_ms

    def note_reply(self, unanswered: dict[str, Tool]) -> None:
        """Let the user repeat, outside amends, some of an agent's unanswered calls. These are given by key."""
        pipeline = self._pipeline
        for key, tool in unanswered.items():
            if tool.kind.probes_by_arguments and pipeline.happens(pipeline.mix.pays_again):
                delay_ms = pipeline.rng.choice(PAYS_AGAIN_AFTER_MS)
                pipeline.schedule.after(delay_ms, partial(self._pay_again, tool, key))

    def _pay_again(self, tool: Tool, key: str) -> None:
        schedule = self._pipeline.schedule
        payment = self._pipeline.world.pay_again(tool, key, schedule.now_ms)
        schedule.log("user", f"repeats {tool.name} outside amends: {payment.number}")
