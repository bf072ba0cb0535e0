"""Divides the partitions among the consoles that share a database.

Consoles with the same PostgreSQL URL share logins, previews, bulk actions and the advisor's answers, so a load balancer
needs no sticky sessions. Pass the URL in `AMENDS_CONSOLE__DATABASE` or its `_FILE` form, because other users can read a
command line.

In PostgreSQL, the console creates the schema `console_<topic prefix>`, so its user needs `CREATE` on the database or
must own that schema. Each console opens up to 16 connections. The consoles divide the ledger's partitions through a
consumer group, which needs the ACL on `amends.console.`. To ingest faster, add consoles, up to one for each partition.
If one dies, the others take its partitions over after about ten seconds. One that cannot ingest gives its partitions up
after 30 seconds.

The database must have the encoding UTF8, and each Kafka cluster needs its own. A console refuses to ingest into a
schema that a console of another cluster has used within the last minute. After that minute, it rebuilds the schema.

The request rate limit applies to each replica. The limit on wrong tokens applies to all together. While the database is
unreachable, the console answers 503. No login or bulk action is lost.
"""

from __future__ import annotations

import logging

from amends.kafka.access.acls import console_group
from amends.kafka.consume.group_consumer import TAIL, GroupConsumer
from amends.kafka.errors import AccessRefused, KafkaFault
from amends.kafka.records import TopicPartition
from amends.kafka.settings import KafkaSettings

logger = logging.getLogger(__name__)


class Membership:
    """A member of the consoles' consumer group, which assigns the ledger's partitions. It belongs to one thread.

    The group only divides the work: nothing is read through it, and it has no offsets. A console keeps reading its
    partitions during a rebalance, because two consoles that write one partition do no harm (see `Writer`).
    """

    def __init__(self, settings: KafkaSettings, database_id: str) -> None:
        self.database_id = database_id
        self.partitions: frozenset[int] = frozenset()
        self.is_refused = False
        """Whether the ACL on the group is missing. The console then reads every partition."""
        self._group = console_group(settings, database_id)
        self._needs_pause = False
        self._fault: KafkaFault | None = None
        self._consumer = GroupConsumer(
            settings,
            group=self._group,
            topics=[settings.topics.ledger],
            start=TAIL,
            on_assigned=self._take,
            on_lost=lambda _: self._take([]),
        )

    def _take(self, partitions: list[TopicPartition]) -> None:
        self.partitions = frozenset(tp.partition for tp in partitions)
        self._needs_pause = True

    def poll(self) -> None:
        """Update `partitions`, without waiting. After a KafkaFault, every call raises it."""
        if self._fault is not None:
            raise self._fault
        if self.is_refused:
            return
        try:
            self._consumer.poll_batch(0)
        except KafkaFault as fault:  # the client reports a fatal error only once
            if isinstance(fault, AccessRefused) and fault.group == self._group:
                logger.warning("until it restarts, this console reads every partition instead of a share: %s", fault)
                self.is_refused = True
                return
            self._fault = fault
            raise
        if self._needs_pause:
            self._needs_pause = False
            self._consumer.pause(self._consumer.assignment())

    def close(self) -> None:
        self._consumer.close()
