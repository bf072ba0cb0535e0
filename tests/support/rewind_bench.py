"""Rewind services on the in-memory pipeline and a real store, with external services that keep their own records."""

from __future__ import annotations

import itertools

from tests.support.action_bench import ActionBench

from amends.console.advisor.service import Advisor
from amends.console.advisor.settings import AdvisorSettings
from amends.console.api.services import Services
from amends.console.rewind.model import Selection
from amends.console.rewind.service import RewindService
from amends.console.settings import ConsoleSettings
from amends.kafka.records import Record
from amends.kafka.settings import KafkaSettings
from amends.producers import workflow
from amends.schemas.serialization.codec import encode
from amends.schemas.topics import Topics
from amends.tools import irreversible, reversible

UNDO = {"lane": "shop", "attempts": 1, "breaker_failures": 0}


class RewindBench(ActionBench):
    """`records` and `bank` are the external services. It also serves the ledger by offset, from `oldest_offset`."""

    def __init__(self, pipeline, store):
        super().__init__(pipeline)
        self.store, self.began_ms, self.oldest_offset, self.reads = store, pipeline.now_ms, 0, 0
        self.records, self.bank.mode = {}, "up"
        self._read, self._published, self._incident_count = 0, {}, 0
        store.ledger, self._offsets = self, itertools.count()
        self.charge = self.bank.tool("shop.charge")
        self.set = self._declare_write("shop.set", compares=True)
        self.overwrite = self._declare_write("shop.overwrite", compares=False)

        @irreversible("shop.email")
        def email(to: str) -> None: ...

        self.email = email
        pipeline.tools.add(self.charge, self.set, self.overwrite, self.email)

    def _declare_write(self, name, *, compares):
        @reversible(name, idempotency="natural", settles_in="1s")
        def write(key: str, value: int) -> None:
            self.records[key] = value

        @write.capture
        def read(key: str) -> int:
            return self.records.get(key, 0)

        def put_back(key: str, value: int) -> None:
            self.records[key] = value

        options = {"arguments": {"key": "input.key", "value": "captured"}, **UNDO}
        (write.restore(**options) if compares else write.undo(idempotency="neither", **options))(put_back)
        return write

    def run(self, name, *calls, agent="bad", **options):
        """Run a successful workflow. A call is a tool and its arguments, and by default the workflow charges."""
        with workflow(name, agent=agent, **options):
            for tool, *arguments in calls or [(self.charge, name)]:
                self.pipeline.pass_by(1)
                tool(*arguments)
        self.pipeline.pass_by(1)

    def replace_store(self, store):
        """Go on with an empty store, which reads the ledger from its start."""
        self.store = store
        store.ledger = self
        self._read = 0
        self._published = {}

    def evict(self):
        self.pipeline.pass_by(3 * 3_600_000)
        self.run("clock", (self.set, "clock", self.pipeline.now_ms), agent="clock")
        self.pipeline.work(1)

    def rewinds(self, secret=b"", **settings):
        return RewindService(self.store, self, ConsoleSettings(**settings), lambda: self.pipeline.now_ms, secret)

    def console(self, **settings):
        """Return a console's services. Its store catches up whenever they ask for that."""
        self.store.catch_up = lambda timeout_s=0: self._sync_with_statuses()
        parts = ConsoleSettings(**settings), KafkaSettings(), self.store, self, Advisor(AdvisorSettings())
        return Services(*parts, lambda: self.pipeline.now_ms)

    def preview(self, service, by="ann", **selection):
        self.sync()
        period = {} if "ids" in selection else {"agent": "bad", "since_ms": self.began_ms}
        return service.preview(Selection(**period | selection), by)

    def settle(self, *services, rounds=60, **options):
        """Let the services, the processor and the compensator work until nothing more happens."""
        for _ in range(rounds):
            self.sync()
            for service in services:
                service.advance(**options)
            if all(each.is_idle for each in services[0].recent()):
                return
            self.pipeline.work(1)

    def rewind(self, service, preview, by="ann", **options):
        service.start(preview.id, preview.version, by, "a bad prompt", **options)
        self.settle(service)
        return service.get(preview.id)

    def sync(self):
        """Let the store read what has been written."""
        records = self.read(0, range(self._read, len(self.pipeline._entries)))
        self._read, self.reads = self._read + len(records), self.reads - 1
        for name, incident in self.pipeline.incidents.items():
            if self._published.get(name) != incident:
                self._published[name], self._incident_count = incident, self._incident_count + 1
                position = Topics().incidents, 0, self._incident_count, self.pipeline.now_ms
                records.append(Record(*position, name.encode(), encode(incident)))
        self.store.ingest(records)

    def _sync_with_statuses(self):
        self.sync()
        for name in {event.workflow_id for event in self.pipeline.all_events()} - {""}:
            status, position = self.status(name), (Topics().workflows, 0, next(self._offsets), self.pipeline.now_ms)
            self.store.ingest([Record(*position, name.encode(), status and encode(status))])
        return True

    def oldest(self, _partition):
        return self.oldest_offset

    def read(self, partition, offsets):
        self.reads += 1
        entries = (self.pipeline._entries[offset] for offset in offsets)
        return [Record(Topics().ledger, partition, e.offset, e.appended_at_ms, e.key, e.value) for e in entries]
