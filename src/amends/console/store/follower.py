"""Keeps a store current by reading Kafka in background threads.

An agent fails, and an operator opens the console a moment later. The pages query the database, so the follower must
already have read the new records into it. It continues from the offsets that the database holds, and has the database
rebuilt if it cannot. While Kafka is down, it keeps trying with new clients, and the pages show the last state and why
it is old.
"""

from __future__ import annotations

import contextlib
import json
import logging
import threading
import time
from collections.abc import Iterable, Mapping
from dataclasses import dataclass, field

from amends.common.clock import wall_ms
from amends.console.operations.processor_settings import PROCESSOR_GROUP
from amends.console.store.audit.verdicts import list_refused_keys
from amends.console.store.database import StoreError
from amends.console.store.membership import Membership
from amends.console.store.overview_queries import ClusterView
from amends.console.store.runs.kafka_source import KafkaSource
from amends.console.store.store import BATCH_MAX, Store
from amends.console.store.writer import StoreResetError, find_dead_letter_lane
from amends.kafka.admin.cluster_facts import GroupFacts, TopicFacts, TopicLister, read_group_facts
from amends.kafka.consume.offset_check import OffsetGuard
from amends.kafka.consume.partition_reader import PartitionConsumer, PartitionReader
from amends.kafka.errors import KafkaFault, LedgerReplaced, ReadTimedOut, TopicsWrong
from amends.kafka.records import TopicPartition
from amends.kafka.settings import KafkaSettings
from amends.schemas.text import format_ranges

logger = logging.getLogger(__name__)

OFFSETS_S = 300
"""How often the offsets of a ledger are checked while its id and its cluster's stay the same."""
POLL_MS = 50
FETCH_WAIT_MS = 100
REQUEST_MS = 3_000
ROUND_S = 1
DISCOVER_S = 5
GROUPS_S = 10
PRUNE_S = 300
RETRY_S = 1
STOP_S = 15
CLAIM_S = 15
LEAVE_AFTER_S = 30
"""How long a failing console keeps its partitions. Leaving the group makes all consoles rebalance."""
STUCK_S = 30
"""How long a partition may return none of its waiting records. A librdkafka client can lose a topic permanently."""


class _OutdatedError(Exception):
    """The database cannot be continued from its offsets. The message says why."""


@dataclass(slots=True)
class _Reading:
    """The follower's clients and what it has read with them. It starts with new ones after any failure."""

    consumer: PartitionConsumer
    offsets: PartitionReader
    lister: TopicLister
    followed: set[TopicPartition] = field(default_factory=set)  # by all consoles
    reached: dict[TopicPartition, int] = field(default_factory=dict)  # the next offset in this console's partitions
    positions: dict[TopicPartition, int] = field(default_factory=dict)  # as the database last reported them
    ends: Mapping[TopicPartition, int] = field(default_factory=dict)  # as Kafka last reported them
    waiting_since: dict[tuple[TopicPartition, int], float] = field(default_factory=dict)  # by next offset


class Follower:
    """Reads the ledger, status, incident and dead-letter topics into a store, and outlasts any Kafka outage.

    Followers that share a PostgreSQL database divide the partitions. Each also prunes its own.

    Args:
        processor_group: The processors' `application_id`, whose members and lag are reported.
    """

    def __init__(self, store: Store, settings: KafkaSettings, processor_group: str = PROCESSOR_GROUP) -> None:
        self._store = store
        self._settings = settings
        self._topics = settings.topics
        self._processor_group = processor_group
        self._guard = OffsetGuard(settings, OFFSETS_S)
        self._guarded = ("", "")  # the ids of the cluster and ledger
        self._required = (self._topics.ledger, self._topics.workflows, self._topics.incidents)
        self._source = KafkaSource(settings, lambda: store.freshness().error)
        self._stopping = threading.Event()
        self._rebuilding = threading.Event()
        self._known: Mapping[str, TopicFacts] = {}
        self._membership: Membership | None = None  # it outlasts the other clients
        self._worked_at = 0.0
        self._cluster_id = ""  # the last one that Kafka reported
        self._threads = [
            threading.Thread(target=self._follow_until_stopped, name="amends-console-follower", daemon=True),
            threading.Thread(target=self._watch_groups, name="amends-console-groups", daemon=True),
        ]
        if store.database.is_shared:
            self._threads.append(threading.Thread(target=self._keep_claim, name="amends-console-claim", daemon=True))

    def start(self) -> None:
        self._store.progress.is_followed = True
        self._store.ledger = self._source
        for thread in self._threads:
            thread.start()

    def stop(self) -> None:
        self._stopping.set()
        for thread in self._threads:
            if thread.is_alive():
                thread.join(STOP_S)
        self._source.close()

    def rebuild(self) -> None:
        """Have the store emptied and read again from the start of the topics. This returns at once."""
        self._rebuilding.set()

    def _follow_until_stopped(self) -> None:
        store = self._store
        last_error = ""
        while not self._stopping.is_set():
            try:
                self._follow_or_rebuild()
            except StoreResetError as why:
                logger.warning("reading the topics from the database's offsets again: %s", why)
            except Exception as error:  # the pages must go on showing the last state, and why it is old
                if str(error) != last_error or store.freshness().connected:
                    is_expected = isinstance(error, (KafkaFault, StoreError))
                    logger.warning("cannot follow Kafka: %s", error, exc_info=not is_expected)
                last_error = str(error) or type(error).__name__
                self._known = {}
                store.progress.fail(last_error)
                self._stay_in_group()
                self._stopping.wait(RETRY_S)
        self._leave_group()

    def _stay_in_group(self) -> None:
        """Take part in rebalances during a short failure. In a long one, leave the partitions to other consoles."""
        if self._membership is not None and time.monotonic() < self._worked_at + LEAVE_AFTER_S:
            with contextlib.suppress(Exception):
                self._membership.poll()
                return
        self._leave_group()

    def _leave_group(self) -> None:
        membership, self._membership = self._membership, None
        if membership is not None:
            with contextlib.suppress(Exception):  # the broker then ends its session
                membership.close()

    def _follow_or_rebuild(self) -> None:
        store = self._store
        settings = self._settings
        store.resume()
        if self._membership is not None and self._membership.database_id != store.generation:
            self._leave_group()
        store.count_unreadable()
        try:
            with contextlib.ExitStack() as stack:
                consumer = PartitionConsumer(settings, fetch_wait_ms=FETCH_WAIT_MS, gather_ms=POLL_MS)
                stack.enter_context(consumer)
                # A request to `consumer` would wait for its fetch.
                reading = _Reading(consumer, stack.enter_context(PartitionReader(settings)), TopicLister(settings))
                self._discover(reading)
                if store.database.is_shared and self._membership is None:
                    self._membership = Membership(settings, store.generation)
                    self._worked_at = time.monotonic()
                self._follow(reading)
        except _OutdatedError as why:
            logger.warning("rebuilding the console's database from Kafka: %s", why)
            store.clear(unless_cleared=True)
            self._rebuilding.clear()

    def _follow(self, reading: _Reading) -> None:
        store = self._store
        progress = self._store.progress
        discover_at = time.monotonic() + DISCOVER_S
        prune_at = 0.0
        while not self._stopping.is_set():
            progress.begin_round()
            began_at = time.monotonic()
            as_of_ms = wall_ms()
            if is_discovering := began_at >= discover_at:
                discover_at = began_at + DISCOVER_S
                self._discover(reading)
            ends = {p: end.offset for p, end in reading.offsets.observe_ends(reading.followed, REQUEST_MS).items()}
            progress.connect()
            reading.ends = ends
            is_current = self._read_to(ends, reading)
            store.count_unreadable()
            if is_current:
                if is_discovering or not store.read_note("as_of_ms"):
                    store.write_note("as_of_ms", str(as_of_ms))
                progress.finish_round(as_of_ms)
            if began_at >= prune_at and reading.reached:
                oldest = {tp: reading.offsets.watermarks(tp, REQUEST_MS)[0] for tp in reading.reached}
                prune_at = began_at + (0 if store.prune(oldest) else PRUNE_S)
            while time.monotonic() < began_at + ROUND_S and not (progress.is_wanted or self._stopping.is_set()):
                self._poll(reading)

    def _read_to(self, ends: Mapping[TopicPartition, int], reading: _Reading) -> bool:
        """Read until the database has reached `ends`, also in the partitions of other consoles.

        Return False if it stops getting closer, so that the next round checks the connection.
        """
        store = self._store
        give_up_at = 0.0
        before = -1
        while not self._stopping.is_set():
            positions = store.positions()
            if ahead := {tp: offset for tp, offset in reading.reached.items() if offset > positions.get(tp, 0)}:
                store.advance(ahead)
            if (positions := positions | ahead) != reading.positions:
                store.changes += store.database.is_shared
                reading.positions = positions
            behind = store.progress.records_behind = sum(max(0, end - positions.get(p, 0)) for p, end in ends.items())
            if not behind:
                return True
            if behind != before:
                give_up_at = time.monotonic() + DISCOVER_S
                before = behind
            elif time.monotonic() > give_up_at:
                _require_progress(reading)
                break
            self._poll(reading)
        return False

    def _poll(self, reading: _Reading) -> None:
        if self._rebuilding.is_set():
            raise _OutdatedError("it was requested")
        self._take_share(reading)
        batch = reading.consumer.poll_batch(POLL_MS, BATCH_MAX)
        reached = reading.reached
        self._store.ingest(batch.records)
        if batch.records or all(reached[p] >= end for p, end in reading.ends.items() if p in reached):
            self._worked_at = time.monotonic()
        last = {(record.topic, record.partition): record.offset for record in batch.records}
        reached |= {TopicPartition(*tp): offset + 1 for tp, offset in last.items()}
        reached |= {p: max(end, reached[p]) for p, end in batch.ends.items() if p in reached}  # past commit markers

    def _take_share(self, reading: _Reading) -> None:
        """Read this console's partitions: those of the ledger that it was assigned, and their like in other topics."""
        mine = reading.followed
        if self._membership is not None:
            self._membership.poll()
        if self._membership is not None and not self._membership.is_refused:
            count = len(self._partitions(self._topics.ledger))
            mine = {tp for tp in mine if tp.partition % count in self._membership.partitions}
        if lost := reading.reached.keys() - mine:
            reading.consumer.remove(lost)
            self._store.release(lost)
            reading.reached = {tp: offset for tp, offset in reading.reached.items() if tp in mine}
        if gained := mine - reading.reached.keys():
            reading.reached |= reading.consumer.add(self._find_starts(reading.offsets, gained), REQUEST_MS)
        if (lost or gained) and self._membership is not None and not self._membership.is_refused:
            logger.info("this console reads the partitions %s", format_ranges(self._membership.partitions))

    def _discover(self, reading: _Reading) -> None:
        """Check that the database still belongs to these topics, and list their partitions."""
        topics = self._topics
        required = self._required

        def is_followed(name: str) -> bool:
            return name in required or find_dead_letter_lane(topics, name) is not None

        cluster_id, found = reading.lister.list(lambda name: is_followed(name) or name.startswith(topics.undo("")))
        if missing := [name for name in required if name not in found]:
            raise TopicsWrong([f"topic {missing[0]} does not exist; create it with `amends topics create`"])
        if (ids := (cluster_id, found[topics.ledger].id)) != self._guarded:
            self._guard = OffsetGuard(self._settings, OFFSETS_S)
            self._guarded = ids
        if problem := self._guard.find_problem():  # before the ids, so that the database is kept
            raise LedgerReplaced(problem)
        self._cluster_id = cluster_id or self._cluster_id
        self._claim()
        self._check_ids({"the cluster": cluster_id} | {f"topic {n}": t.id for n, t in found.items() if is_followed(n)})
        self._check_keys()
        self._known = found
        reading.followed = {tp for name in filter(is_followed, found) for tp in self._partitions(name)}

    def _claim(self) -> None:
        if self._store.database.is_shared and self._cluster_id:
            self._store.claim(self._cluster_id, wall_ms())

    def _keep_claim(self) -> None:
        """Show that this console uses the database, also during an outage of Kafka or a long catch-up."""
        store = self._store
        while not self._stopping.wait(CLAIM_S):
            with contextlib.suppress(StoreError):  # the follower reports it
                self._claim()
                if store.keyring is not None and self._known:
                    store.announce_keys({key.key_id for key in store.keyring.trust().keys}, wall_ms())

    def _find_starts(self, offsets: PartitionReader, partitions: Iterable[TopicPartition]) -> dict[TopicPartition, int]:
        starts = {}
        for tp, stored in self._store.take(partitions).items():
            oldest, end = offsets.watermarks(tp, REQUEST_MS)
            position = stored or oldest
            if position > end:
                raise _OutdatedError(f"{tp.topic}[{tp.partition}] ends before offset {position}")
            if position < oldest and tp.topic in self._required:
                raise _OutdatedError(f"{tp.topic}[{tp.partition}] has deleted records that were not read yet")
            starts[tp] = max(position, oldest)
        return starts

    def _check_ids(self, ids: Mapping[str, str]) -> None:
        before = json.loads(self._store.read_note("ids") or "{}")
        now = before | {name: value for name, value in ids.items() if value}
        for name, value in before.items():
            if now[name] != value:
                raise _OutdatedError(f"{name} is not the one that it was read from")
        if now != before:
            self._store.write_note("ids", json.dumps(now))

    def _check_keys(self) -> None:
        """Rebuild if a decision was rejected only because its key reached a console's trust file late.

        The note lists the keys that all consoles have trusted. The rebuild waits until they have the same trust file,
        because one without the key would reject the decision again.
        """
        store = self._store
        if store.keyring is None:
            return
        keys = {key.key_id for key in store.keyring.trust().keys}
        note = store.read_note("keys")
        before = set(note.split())
        if note and store.database.is_shared and not store.announce_keys(keys, wall_ms()):
            keys &= before
        if note and keys - before:
            with store.database.reading() as db:
                refused = list_refused_keys(db)
            if refused & (keys - before):
                raise _OutdatedError("a key that signed a rejected decision is now trusted")
        if keys != before:
            store.write_note("keys", " ".join(keys) or " ")  # an empty note means that no console has checked yet

    def _partitions(self, topic: str) -> list[TopicPartition]:
        facts = self._known.get(topic)
        return [TopicPartition(topic, number) for number in range(facts.partitions if facts else 0)]

    def _watch_groups(self) -> None:
        wait_s = 0.0
        while not self._stopping.wait(wait_s):
            view = ClusterView(dict.fromkeys(self._store.cluster.lanes, GroupFacts()))
            wait_s = GROUPS_S if self._known else POLL_MS / 1000
            try:
                view = self._read_groups() if self._known else view
            except Exception as error:  # the follower reports outages; here the numbers are just unknown
                logger.debug("cannot describe the consumer groups: %s", error)
            if view != self._store.cluster:
                self._store.cluster = view
                self._store.changes += 1

    def _read_groups(self) -> ClusterView:
        topics = self._topics
        start = self._topics.undo("")
        with PartitionReader(self._settings) as offsets:

            def read(group: str, topic: str) -> GroupFacts:
                if self._stopping.is_set():
                    return GroupFacts()
                marks = {tp: offsets.watermarks(tp, REQUEST_MS) for tp in self._partitions(topic)}
                return read_group_facts(self._settings, group, marks)

            lanes = [name.removeprefix(start) for name in self._known if name.startswith(start)]
            return ClusterView(
                {lane: read(topics.lane_group(lane), topics.undo(lane)) for lane in lanes},
                read(self._processor_group, topics.ledger),
            )


def _require_progress(reading: _Reading) -> None:
    """Raise ReadTimedOut, which replaces the clients, if one of this console's partitions is stuck."""
    now = time.monotonic()
    waiting = [(tp, offset) for tp, offset in reading.reached.items() if offset < reading.ends.get(tp, 0)]
    reading.waiting_since = {each: reading.waiting_since.get(each, now) for each in waiting}
    for (tp, offset), since in reading.waiting_since.items():
        if now - since > STUCK_S:
            raise ReadTimedOut(f"{tp.topic}[{tp.partition}] returned nothing at offset {offset} for {STUCK_S} s")
