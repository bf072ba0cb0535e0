"""Copies audit entries between the database and the audit topic, in a background thread.

The console stores an entry in its database, which is the outbox. This thread reads the topic to its end, publishes the
entries that the topic lacks, and marks each as published once Kafka has acknowledged it. Because it reads first,
neither a rebuild nor a crash makes it write an entry again.

Without the topic or its ACLs, the console keeps the entries in its database and reports the problem.
"""

from __future__ import annotations

import contextlib
import logging
import threading
import time
import uuid

from amends.common.clock import wall_ms
from amends.common.errors import SettingsWrong
from amends.console.store.audit import tables
from amends.console.store.audit.topic import AuditTopic
from amends.console.store.audit.trail import Trail
from amends.console.store.audit.verdicts import correct_verdicts
from amends.console.store.database import StoreError
from amends.console.store.store import Store
from amends.console.store.writer import StoreResetError
from amends.kafka.admin.audit_topic import COVERAGE_EVERY_MS, explain_unkept_audit
from amends.kafka.errors import KafkaFault
from amends.kafka.settings import KafkaSettings

logger = logging.getLogger(__name__)

ROUND_S = 1
RETRY_S = 5
EXPIRE_S = 3_600
STOP_S = 15
CORRECT_S = 15
WRITTEN_AT_ONCE = 2_000


class AuditKeeper:
    """Completes, publishes, reads back and expires entries. Of the consoles that share a database, one does that."""

    def __init__(self, store: Store, settings: KafkaSettings) -> None:
        self._store = store
        self._settings = settings
        self._name = uuid.uuid4().hex
        self._stopping = threading.Event()
        self._thread = threading.Thread(target=self._run, name="amends-console-audit", daemon=True)
        self._topic: AuditTopic | None = None
        self._correct_at = 0.0
        self._expire_at = 0.0
        self._has_published = False

    def start(self) -> None:
        self._thread.start()

    def stop(self) -> None:
        self._stopping.set()
        self._thread.join(STOP_S)

    def _run(self) -> None:
        wait_s = 0
        reported = ""
        while not self._stopping.wait(wait_s):
            wait_s = ROUND_S
            try:
                if self._store.freshness().connected:  # otherwise the follower reports why not
                    wait_s = ROUND_S if self.work() else 0
                    reported = ""
            except StoreResetError:
                pass  # the next round works on the new tables
            except Exception as error:  # the thread must outlast any outage
                is_known = isinstance(error, (KafkaFault, SettingsWrong, StoreError))
                problem = explain_unkept_audit(str(error) if is_known else "the console's log has the cause")
                if reported != (reported := problem):
                    logger.warning(problem, exc_info=not is_known)
                with contextlib.suppress(StoreError):
                    _note_problem(Trail(self._store), problem)
                self.close()
                wait_s = RETRY_S
        self.close()

    def close(self) -> None:
        """Close the Kafka clients. The next `work` makes new ones."""
        topic, self._topic = self._topic, None
        if topic is not None:
            topic.close()

    def work(self) -> bool:
        """Do one batch of work, and return whether none is left."""
        trail = Trail(self._store)
        now_ms = wall_ms()
        if self._store.database.is_shared and not trail.take_lease(self._name, now_ms):
            return True
        if time.monotonic() >= self._expire_at:
            trail.expire(now_ms - max(self._settings.audit_retention_ms, self._settings.ledger_retention_ms))
            self._expire_at = time.monotonic() + EXPIRE_S
        if trail.as_of_ms and time.monotonic() >= self._correct_at:
            if not correct_verdicts(self._store, trail, now_ms, self._settings.ledger_retention_ms):
                return False
            self._correct_at = time.monotonic() + CORRECT_S
        topic = self._topic = self._topic or AuditTopic(self._settings, self._store.keyring)
        if trail.as_of_ms and not trail.complete(topic.read_ledger_start):
            return False
        if not topic.read_into(trail):
            return False
        if not trail.as_of_ms:
            return True
        if entries := trail.list_unpublished(WRITTEN_AT_ONCE):
            topic.write(entries)
            self._has_published = True
            with trail.changing() as db:
                tables.mark_published(db, entries)
            return False
        if self._has_published or trail.as_of_ms >= trail.notes.published_to_ms + COVERAGE_EVERY_MS:
            topic.write([trail.build_coverage()])
            self._has_published = False
            with trail.changing():
                trail.notes.published_to_ms = trail.as_of_ms
            return False
        _note_problem(trail, "")
        return True


def load_audit_topic(store: Store, settings: KafkaSettings) -> None:
    """Complete a temporary store that has just read the ledger, and add the topic's entries. Raises KafkaFault."""
    store.write_note("as_of_ms", str(2**47))  # the store has every event that it will ever have
    with contextlib.closing(AuditTopic(settings, store.keyring)) as topic:
        trail = Trail(store)
        while not correct_verdicts(store, trail, wall_ms(), settings.ledger_retention_ms):
            pass
        while not trail.complete(topic.read_ledger_start):
            pass
        try:
            while not topic.read_into(trail):
                pass
        except KafkaFault as fault:
            _note_problem(trail, f"Only the ledger was read: {fault}")


def _note_problem(trail: Trail, problem: str) -> None:
    if trail.notes.problem != problem:
        with trail.changing():
            trail.notes.problem = problem
