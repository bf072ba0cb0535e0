"""Parents with children on the in-memory pipeline, and a console's store that reads them."""

from __future__ import annotations

from collections import Counter

from amends.kafka.records import Record
from amends.producers import workflow
from amends.schemas.facts import Party, Resolution
from amends.schemas.serialization.codec import encode
from amends.schemas.topics import Topics
from amends.tools import KEY, NotUndone, compensable


class WorkflowTrees:
    """Charges whose refunds succeed, except for the orders in `stuck`."""

    def __init__(self, pipeline):
        self.pipeline, self.refunds, self.stuck = pipeline, Counter(), set()
        self._published, self._incidents = {}, []

        @compensable("shop.charge", amount="input.amount", currency="input.currency")
        def charge(order: str, amount: int = 25, currency: str = "EUR") -> str:
            return order

        @charge.undo(arguments={"order": "input.order"}, lane="shop", attempts=1, breaker_failures=0, key_ttl="1h")
        def refund(order: str, *, key: str = KEY):
            if order in self.stuck:
                return NotUndone("503 Service Unavailable")
            self.refunds[order] += 1
            return None

        self.charge = charge
        pipeline.tools.add(charge)

    def child(self, name, *charge, **options):
        """Make one charge in a workflow of its own, which is a child if another workflow is open."""
        with workflow(name, **options):
            self.charge(name, *charge)

    def decide(self, workflow_id, decision):
        """Decide the only incident of a workflow."""
        (incident,) = (each for each in self.pipeline.incidents.values() if each.workflow_id == workflow_id)
        named = {"step_id": incident.step_id, "version": incident.version, "workflow_offset": incident.workflow_offset}
        self.pipeline.add(Resolution(workflow_id, decision, Party.PERSON, "ann", **named))

    def records(self):
        """Return the ledger, and the incidents as they were whenever this was called."""
        topics, pipeline = Topics(), self.pipeline
        for name, incident in pipeline.incidents.items():
            if self._published.get(name) != incident:
                self._published[name] = incident
                position = topics.incidents, 0, len(self._incidents), pipeline.now_ms
                self._incidents.append(Record(*position, name.encode(), encode(incident)))
        ledger = [Record(topics.ledger, 0, e.offset, e.appended_at_ms, e.key, e.value) for e in pipeline._entries]
        return ledger + self._incidents
