"""The action service on the in-memory pipeline, with a processor that can be stopped and a service that counts."""

from __future__ import annotations

from collections import Counter

from tests.support.partition_ledger import Entry

from amends.console.actions.interfaces import Delivery
from amends.console.actions.service import ActionService
from amends.console.decisions.model import Position
from amends.console.operations.read_topics import decode_ledger_entry
from amends.console.rewind.bulk import BulkRollbacks
from amends.console.rewind.control import Rollbacks
from amends.console.rewind.runs import Runs
from amends.processors.output.status import build_status_record
from amends.schemas.commands import IncidentState
from amends.schemas.rules.operator_actions import destinations
from amends.schemas.serialization.codec import encode
from amends.tools import KEY, NotUndone, StillThere, Undone, compensable


class Bank:
    """Pays every refund that it accepts, unless it remembers the request's key."""

    def __init__(self, pipeline):
        self.mode = "down"  # up, down (refuses), or drop (pays, and the answer is lost)
        self.refunds, self._keys, self._pipeline = Counter(), {}, pipeline

    def refund(self, order, key=None, key_ttl_ms=0):
        if self.mode == "down":
            return NotUndone("503 Service Unavailable")
        now_ms = self._pipeline.now_ms
        if key not in self._keys or now_ms - self._keys[key] > key_ttl_ms:
            self.refunds[order] += 1
            self._keys |= {key: now_ms} if key else {}
        if self.mode == "drop":
            raise TimeoutError("no answer")
        return None

    def tool(self, name, *, keyed=False, verify=False, call=None, **undo):
        """Declare a charge whose refund is abandoned after one attempt. Keys last an hour."""

        @compensable(name, amount="input.amount", currency="input.currency", **(call or {}))
        def charge(order: str, amount: int = 25, currency: str = "EUR") -> str:
            return order

        undo = {"arguments": {"order": "input.order"}, "lane": "shop", "attempts": 1, "breaker_failures": 0, **undo}
        if keyed:

            @charge.undo(key_ttl="1h", **undo)
            def keyed_refund(order: str, *, key: str = KEY):
                return self.refund(order, key, 3_600_000)

        else:

            @charge.undo(idempotency="neither", **undo)
            def refund(order: str):
                return self.refund(order)

        if verify:

            @charge.verify
            def is_refunded(order: str):
                if self.mode != "up" and self.refunds[order]:
                    raise TimeoutError("no answer")
                return Undone() if self.refunds[order] else StillThere()

        return charge


class ActionBench:
    """The state and the ledger of any number of action services."""

    def __init__(self, pipeline):
        self.pipeline, self.bank = pipeline, Bank(pipeline)
        self.before_write = None  # runs once, between a service's validation and its write
        self.failure = None  # (error, whether the events land anyway) for the next write
        self._frozen = None

    def service(self, database=None, secret=b""):
        def clock():
            return self.pipeline.now_ms

        rollbacks = BulkRollbacks(Rollbacks(Runs(self), self, clock=clock, database=database, secret=secret))
        return ActionService(self, self, rollbacks, clock, database=database, secret=secret)

    def fail(self, order, tool, *arguments):
        """Charge in a workflow that fails, and return the incident of its abandoned refund, if any."""
        with self.pipeline.failing(tool, id=order):
            tool(order, *arguments)
        self.pipeline.work(1)
        return next(iter(self.open_incidents(order)), None)

    def stop_processor(self):
        """Keep publishing the present incidents and statuses, as Kafka does while no processor runs."""
        ids = {event.workflow_id for event in self.pipeline.all_events()}
        self._frozen = dict(self.pipeline.incidents), {each: self.status(each) for each in ids}

    def start_processor(self):
        self._frozen = None

    def decisions(self):
        return [event for event in self.pipeline.all_events() if getattr(event, "writer", "") == "person"]

    # --- State ------------------------------------------------------------------------------------------------------

    def refresh(self): ...
    def poll(self): ...
    def prefetch(self, keys): ...

    def offsets(self, workflow_id):
        return (), 0

    def _incidents(self):
        return self.pipeline.incidents if self._frozen is None else self._frozen[0]

    def incident(self, incident_id):
        return self._incidents().get(incident_id)

    def open_incidents(self, workflow_id=None):
        found = self._incidents().values()
        return [i for i in found if i.state is IncidentState.OPEN and workflow_id in (None, i.workflow_id)]

    def status(self, workflow_id):
        if self._frozen is not None:
            return self._frozen[1].get(workflow_id)
        found = self.pipeline.partition.workflow(workflow_id)
        return None if found is None else build_status_record(found, self.pipeline.now_ms)

    def statuses(self, wanted):
        ids = {event.workflow_id for event in self.pipeline.all_events()} - {""}
        return list(filter(None, map(self.status, ids)))

    def names(self, kind):
        field = {"tool": "tool_name", "agent": "agent_id"}.get(kind, "")
        return [getattr(event, field, "") for event in self.pipeline.all_events()]

    def dead_letter(self, dead_letter_id):
        return None

    def unread_offsets(self, workflow_id):
        return ()

    def entries(self, key):
        found = (entry for entry in self.pipeline._entries if entry.key == key.encode())
        return [decode_ledger_entry(entry) for entry in found]

    # --- Ledger -----------------------------------------------------------------------------------------------------

    def check(self, events): ...
    def close(self): ...

    def write(self, events):
        before, self.before_write = self.before_write, None
        if before is not None:
            before()
        (error, lands), self.failure = self.failure or (None, True), None
        offsets = [self._append(event) for event in events if lands]
        if error is not None:
            return [Delivery(error=error) for _ in events]
        return [Delivery((Position(0, offset),), offset) for offset in offsets]

    def _append(self, event):
        pipeline = self.pipeline
        if event.workflow_id:
            return pipeline.add(event)
        entry = Entry(len(pipeline._events), pipeline.now_ms, destinations(event, 1)[0][0], encode(event))
        pipeline._events.append(event)
        pipeline._entries.append(entry)
        pipeline.partition.apply_record(entry)
        pipeline._send(pipeline.now_ms)
        return entry.offset
