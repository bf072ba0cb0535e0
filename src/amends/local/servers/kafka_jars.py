"""Downloads Apache Kafka's jars with Maven from a pinned pom, caches them, and generates broker properties."""

from __future__ import annotations

import hashlib
import os
from collections.abc import Mapping, Sequence
from dataclasses import dataclass, field
from importlib import resources
from pathlib import Path
from typing import Literal

from amends.local.errors import ServerUnavailable
from amends.local.servers.downloads import cache_folder, fill_once
from amends.local.servers.java import find_java, run_maven, run_tool
from amends.schemas._record import Record


class ApacheKafka(Record):
    """An Apache Kafka installation: the Java executable, the jars, and an empty formatted storage folder to copy."""

    java: str
    version: str
    jars: Path
    formatted: Path

    @property
    def classpath(self) -> str:
        return str(self.jars / "*")


@dataclass(frozen=True, slots=True)
class Listener:
    """An extra broker listener on 127.0.0.1. `settings` apply to this listener only."""

    name: str
    port: int
    protocol: Literal["PLAINTEXT", "SSL", "SASL_PLAINTEXT", "SASL_SSL"]
    settings: Mapping[str, str] = field(default_factory=dict)


@dataclass(frozen=True, slots=True)
class BrokerSetup:
    """Extra broker configuration. The plaintext listener is always kept, because the readiness check uses it."""

    listeners: Sequence[Listener] = ()
    settings: Mapping[str, str] = field(default_factory=dict)
    java_options: Sequence[str] = ()


USUAL = BrokerSetup()
LOG_ONLY_ERRORS = "-Dorg.slf4j.simpleLogger.defaultLogLevel=error"


def resolve(*, downloaded: bool = False) -> ApacheKafka:
    """Return the Apache Kafka installation, and download what is missing. Raises ServerUnavailable.

    With `downloaded`, an installed Java and Maven are not used. Safe to call from several processes at once.
    """
    folder = _cache_folder()
    if os.pathsep in str(folder):
        raise ServerUnavailable(f"Java cannot load files from a path with a colon: {folder}. Change XDG_CACHE_HOME.")
    java = str(find_java(downloaded=downloaded))
    fill_once(folder, "Apache Kafka", lambda target: _fetch(target, java, downloaded=downloaded))
    main_jar = next((folder / "jars").glob("kafka_2.13-*.jar"), None)
    if main_jar is None or not (folder / "formatted" / "meta.properties").is_file():
        raise ServerUnavailable(f"Files of Apache Kafka are missing from {folder}. Delete that folder and try again.")
    return ApacheKafka(java, main_jar.stem.partition("-")[2], folder / "jars", folder / "formatted")


def server_properties(*, broker_port: int, controller_port: int, data: Path, setup: BrokerSetup = USUAL) -> str:
    """Return the properties of a single-node KRaft cluster on 127.0.0.1, tuned for fast starts and restarts.

    A short broker session lets a killed broker register again at once. Small internal topics load quickly after a
    restart. A frequent log cleaner makes compaction visible in tests.
    """
    further = [(extra.name, f"{extra.name}://127.0.0.1:{extra.port}") for extra in setup.listeners]
    advertised = ",".join([f"PLAINTEXT://127.0.0.1:{broker_port}", *(address for _, address in further)])
    protocols = ["PLAINTEXT:PLAINTEXT", "CONTROLLER:PLAINTEXT", *(f"{d.name}:{d.protocol}" for d in setup.listeners)]
    settings = {
        "process.roles": "broker,controller",
        "node.id": "1",
        "controller.quorum.voters": f"1@127.0.0.1:{controller_port}",
        "controller.listener.names": "CONTROLLER",
        "listeners": f"{advertised},CONTROLLER://127.0.0.1:{controller_port}",
        "advertised.listeners": advertised,
        "listener.security.protocol.map": ",".join(protocols),
        "log.dirs": str(data),
        "auto.create.topics.enable": "false",
        "default.replication.factor": "1",
        "min.insync.replicas": "1",
        "offsets.topic.replication.factor": "1",
        "offsets.topic.num.partitions": "4",
        "transaction.state.log.replication.factor": "1",
        "transaction.state.log.min.isr": "1",
        "transaction.state.log.num.partitions": "4",
        "transaction.abort.timed.out.transaction.cleanup.interval.ms": "1000",
        "share.coordinator.state.topic.replication.factor": "1",
        "share.coordinator.state.topic.min.isr": "1",
        "group.initial.rebalance.delay.ms": "0",
        "group.min.session.timeout.ms": "1000",
        "broker.session.timeout.ms": "3000",
        "broker.heartbeat.interval.ms": "500",
        "controlled.shutdown.enable": "false",
        # All components share a few cores, so more threads would only add wake-ups to each request.
        "num.network.threads": "1",
        "num.io.threads": "2",
        "log.cleaner.dedupe.buffer.size": str(16 * 1024 * 1024),
        "log.cleaner.backoff.ms": "1000",
        "log.index.size.max.bytes": str(1024 * 1024),
        **setup.settings,
    }
    for extra in setup.listeners:
        settings |= {f"listener.name.{extra.name.lower()}.{name}": value for name, value in extra.settings.items()}
    return "".join(f"{name}={value}\n" for name, value in settings.items())


def _cache_folder() -> Path:
    return cache_folder() / f"kafka-{hashlib.sha256(_pom()).hexdigest()[:12]}"


def _pom() -> bytes:
    return (resources.files("amends.local") / "apache_kafka" / "pom.xml").read_bytes()


def _fetch(target: Path, java: str, *, downloaded: bool) -> None:
    """Download the jars into `target`, and format an empty storage folder there."""
    (target / "pom.xml").write_bytes(_pom())
    goal = ["dependency:copy-dependencies", "-DoutputDirectory=jars", "-DincludeScope=runtime"]
    settings = server_properties(broker_port=9092, controller_port=9093, data=Path("formatted"))
    (target / "server.properties").write_text(settings, encoding="ascii")
    tool = [java, "-Xmx256m", LOG_ONLY_ERRORS, "-XX:TieredStopAtLevel=1", "-cp", "jars/*", "kafka.tools.StorageTool"]
    formatting = [*tool, "format", "-t", "YW1lbmRzLWxvY2FsLWthZg", "-c", "server.properties"]
    run_maven(goal, target, "Maven could not download Apache Kafka", downloaded=downloaded)
    run_tool(formatting, target, "Kafka's storage could not be formatted")
