"""Starts the servers of `amends up` on the ports of its last run, and prepares its ledger and settings."""

from __future__ import annotations

import os
import re
from collections.abc import Iterator, Mapping, Sequence
from contextlib import ExitStack, contextmanager
from dataclasses import dataclass
from pathlib import Path

from amends.common.config.loader import load_settings, read_setting
from amends.console.operations.cluster import existing_lanes
from amends.console.operations.processor_settings import PROCESSOR_GROUP
from amends.kafka.admin.topics import create_topics
from amends.kafka.settings import KafkaSettings
from amends.local.dev_server.ownership import foreign_ledger, identify_ledger, require_unshared
from amends.local.dev_server.project import KnownLedger, Project
from amends.local.dev_server.terminal import say
from amends.local.errors import ServerUnavailable
from amends.local.servers.kafka import start_kafka
from amends.local.servers.provision import Servers
from amends.local.servers.readiness import wait_for
from amends.local.servers.redis import start_redis
from amends.local.supervision.child_process import claim_port, free_port
from amends.local.supervision.components import environment, make_topics
from amends.schemas.text import shell_word
from amends.schemas.topics import FAUST, TRANSACTIONS

PORT_RELEASE_MS = 3_000
"""How long the servers of a killed `amends up` may take to release their ports."""
_PUBLISHED = {"bootstrap_servers", "topic_prefix", "dead_letter_prefix", "lanes", "partitions", "replication_factor"}


@dataclass(frozen=True, slots=True)
class ServerOptions:
    """The command's options of the same names."""

    kafka: str | None = None
    redis: str | None = None
    embedded: bool = False
    data: Path | None = None

    @property
    def ledger_options(self) -> str:
        """The options that select this Kafka, or "" for the project's own."""
        if self.kafka is not None:
            return f"--kafka {shell_word(self.kafka)}"
        return "" if self.data is None else f"--data {shell_word(str(self.data.absolute()))}"


@contextmanager
def started_servers(project: Project, options: ServerOptions) -> Iterator[Servers]:
    """Start the servers that are not given. Raises ServerUnavailable."""
    with ExitStack() as stack:
        kafka = start_kafka(
            options.kafka,
            preference="embedded" if options.embedded else "any",
            data_dir=options.data or project.data / "kafka",
            port=None if options.kafka else keep_port(project, "Kafka"),
        )
        stack.callback(kafka.stop)
        redis = start_redis(
            options.redis,
            preference="embedded" if options.embedded else "any",
            data_dir=project.data / "redis",
            port=None if options.redis else keep_port(project, "Redis"),
        )
        stack.callback(redis.stop)
        yield Servers(kafka, redis)


def keep_port(project: Project, server: str, first: int | None = None) -> int:
    """Return the port that `server` had last time. If it had none or that one is taken, use `first` or another."""
    last = project.state.ports.get(server)
    if last is not None and wait_for(lambda: claim_port(last), deadline_ms=PORT_RELEASE_MS):
        return last
    port = project.state.ports[server] = first if first and claim_port(first) else free_port()
    if last is not None:
        say(f"Port {last} is taken, so {server} moves to {port} with its data. Restart programs that use the old port.")
    project.save()
    return port


def choose_registry_prefix(identity: str, env: Mapping[str, str]) -> str:
    """Return the user's Redis key prefix, or else the ledger's own.

    An entry from another ledger could report an undo with the same key as done. So a prefix from the `export` lines of
    an earlier run does not count as the user's.
    """
    given = env.get("AMENDS_COMPENSATOR__REGISTRY_PREFIX", "").strip()
    return given if given and not re.fullmatch(r"amends-up-[0-9a-f]{12}", given) else f"amends-up-{identity}"


class Installation:
    """The ledger of one run, and its settings. Raises ServerUnavailable, SettingsWrong or KafkaFault."""

    def __init__(self, project: Project, servers: Servers, options: ServerOptions, lanes: Sequence[str]) -> None:
        self.project = project
        self.servers = servers
        prefix = read_setting("kafka", "topic_prefix", os.environ)
        address = servers.kafka.bootstrap_servers
        self.kafka = load_settings(
            KafkaSettings,
            "kafka",
            {},
            bootstrap_servers=address,
            topic_prefix=prefix,
            lanes=lanes,
            replication_factor=1,
        )
        # A lane that no tool uses any more stays configured, so that its undos remain queued.
        self.kafka = self._with_lanes(existing_lanes(self.kafka))
        self.is_shared = options.kafka is not None
        own_id = f"{self.kafka.topic_prefix}.up-processor" if self.is_shared else PROCESSOR_GROUP
        self._application_id = str(read_setting("processor", "application_id", os.environ) or own_id)
        self.identity = self._claim_ledger()
        self.ledger = self._remember_ledger(options.ledger_options)
        self._registry_prefix = choose_registry_prefix(self.identity, os.environ)
        self.add_lanes(lanes)

    def add_lanes(self, lanes: Sequence[str]) -> None:
        """Create the missing topics, and publish the settings."""
        kafka = self._with_lanes(lanes)
        engine = os.environ.get("AMENDS_PROCESSOR__ENGINE", "").strip().lower()
        make_topics(kafka, FAUST if engine == FAUST else TRANSACTIONS)
        self.kafka = kafka
        self.project.publish(
            {
                "kafka": kafka.model_dump(include=_PUBLISHED),
                "processor": {"application_id": self._application_id},
                "compensator": {"registry_prefix": self._registry_prefix, "redis_url": self.servers.redis.url},
            }
        )

    def variables(self) -> dict[str, str]:
        return {
            "AMENDS_PROCESSOR__APPLICATION_ID": self._application_id,
            "AMENDS_COMPENSATOR__REGISTRY_PREFIX": self._registry_prefix,
            **environment(self.kafka, self.servers.redis.url),
        }

    def _with_lanes(self, lanes: Sequence[str]) -> KafkaSettings:
        return self.kafka.model_copy(update={"lanes": tuple(sorted({*self.kafka.lanes, *lanes}))})

    def _claim_ledger(self) -> str:
        known = self.project.state.ledgers
        if self.is_shared:
            require_unshared(self.kafka, self._application_id, known)
        is_new = self.kafka.topics.ledger in create_topics(self.kafka)
        identity = identify_ledger(self.kafka)
        if identity is None:
            raise ServerUnavailable(f"Kafka does not list the new topic {self.kafka.topics.ledger}: start again")
        if self.is_shared and not is_new and identity not in known:
            raise foreign_ledger(self.kafka, "has just been created by another process")
        return identity

    def _remember_ledger(self, options: str) -> KnownLedger:
        """Record the ledger as this project's, and point out unfinished work that this run does not see."""
        known = self.project.state.ledgers
        ledger = KnownLedger(prefix=self.kafka.topic_prefix, options=options)
        last = known.pop(self.identity, ledger)
        ledger.pending = last.pending
        ledger.processors = last.processors
        for identity, other in list(known.items()):
            if (other.prefix, other.options) == (ledger.prefix, ledger.options):
                say(f"The ledger of the last run is gone from Kafka, with {other.pending or 'no unfinished work'}.")
                del known[identity]
            elif other.pending:
                command = f"AMENDS_KAFKA__TOPIC_PREFIX={other.prefix} amends up {other.options}".strip()
                say(f"Another ledger still has {other.pending}. To continue there, use: {command}")
        known[self.identity] = ledger
        self.project.save()
        return ledger
