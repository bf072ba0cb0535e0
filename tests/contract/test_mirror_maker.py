"""A failover to a second cluster that Apache Kafka's own MirrorMaker 2 has filled."""

from __future__ import annotations

import contextlib
import json
import subprocess
import sys
from collections.abc import Iterator
from importlib import resources
from pathlib import Path

import pytest
from confluent_kafka import TopicPartition
from tests.integration.running_components import MODULE, environment
from tests.integration.undo_tools import lines_of
from tests.support.failover import REFUSAL, create_installation, read_records, run_workflows
from tests.support.kafka_helpers import ROOT, eventually

from amends.kafka import KafkaSettings
from amends.kafka.access.connection_check import ConnectionCheck
from amends.kafka.admin.topics import create_topics
from amends.local.servers import kafka_jars
from amends.local.servers.java import run_maven
from amends.local.servers.kafka import KafkaServer
from amends.schemas.topics import FAUST

pytestmark = pytest.mark.exhaustive

TOPICS = ("ledger", "workflows", "undo.files", "processor-transactions-changelog")
PROPERTIES = """
clusters = source, target
source.bootstrap.servers = {source}
target.bootstrap.servers = {target}
source->target.enabled = true
source->target.topics = {topics}
source.consumer.isolation.level = read_committed
replication.policy.class = org.apache.kafka.connect.mirror.IdentityReplicationPolicy
emit.heartbeats.enabled = false
emit.checkpoints.enabled = false
emit.offset-syncs.enabled = false
sync.topic.acls.enabled = false
sync.topic.configs.enabled = false
replication.factor = 1
config.storage.replication.factor = 1
offset.storage.replication.factor = 1
status.storage.replication.factor = 1
offset.storage.partitions = 1
status.storage.partitions = 1
"""


def fetch_jars(folder: Path) -> Path:
    """Fetch MirrorMaker in the version of the local broker, by changing the artifact in that broker's pom."""
    pom = (resources.files("amends.local") / "apache_kafka" / "pom.xml").read_text()
    broker = pom[pom.index("<dependency>") : pom.index("</dependency>") + len("</dependency>")]
    mirror_maker = "".join(broker.replace("kafka_2.13", name) for name in ("connect-mirror", "connect-runtime"))
    (folder / "pom.xml").write_text(pom.replace(broker, mirror_maker))
    goal = "dependency:copy-dependencies", "-DincludeScope=runtime", f"-DoutputDirectory={folder / 'jars'}"
    run_maven(goal, folder, "Maven could not download MirrorMaker")
    return folder / "jars"


@contextlib.contextmanager
def mirror_maker(source: KafkaSettings, target: KafkaSettings, folder: Path) -> Iterator[None]:
    topics = ",".join(f"{source.topic_prefix}.{name}" for name in TOPICS)
    properties = folder / "mirror.properties"
    properties.write_text(
        PROPERTIES.format(source=source.bootstrap_servers, target=target.bootstrap_servers, topics=topics)
    )
    java = (
        kafka_jars.resolve().java,
        kafka_jars.LOG_ONLY_ERRORS,
        "-Xmx384m",
        "-XX:TieredStopAtLevel=1",
        "-cp",
        str(fetch_jars(folder) / "*"),
    )
    command = *java, "org.apache.kafka.connect.mirror.MirrorMaker", str(properties), "--clusters", "target"
    with (folder / "mirror.log").open("wb") as log, subprocess.Popen(command, stdout=log, stderr=log) as process:
        try:
            yield
        finally:
            process.kill()


def test_every_service_refuses_the_mirror_and_the_export_lists_the_open_workflow(
    kafka: KafkaServer, own_kafka: KafkaServer, redis_url: str, tmp_path: Path
) -> None:
    source = create_installation(kafka.bootstrap_servers)
    expired = TopicPartition(source.topics.ledger, 0, run_workflows(source, redis_url, tmp_path))
    admin = ConnectionCheck(source).admin
    for deleted in admin.delete_records([expired]).values():  # the source has outlived its retention
        deleted.result(30)
    target = source.model_copy(update={"bootstrap_servers": own_kafka.bootstrap_servers})
    create_topics(target, FAUST)
    with mirror_maker(source, target, tmp_path):
        for name in TOPICS:
            values = [record.value for record in read_records(source, name)]
            eventually(lambda: [record.value for record in read_records(target, name)] == values, 240)  # noqa: B023

    def amends(command: str, **settings: str) -> subprocess.CompletedProcess[str]:
        arguments = str(Path(sys.executable).with_name("amends")), *command.split()
        variables = environment(target) | {"AMENDS_COMPENSATOR__REDIS_URL": redis_url} | settings
        return subprocess.run(
            arguments, cwd=ROOT, env=variables, capture_output=True, text=True, timeout=180, check=False
        )

    for ended, code in (
        (amends("processor"), 65),
        (amends("processor --refold", AMENDS_PROCESSOR__ENGINE=FAUST), 65),
        (amends(f"compensator {MODULE}"), 2),
        (amends("workflows list"), 1),
        (amends("doctor"), 4),
    ):
        assert (ended.returncode, REFUSAL in ended.stdout + ended.stderr) == (code, True), ended
    (run,) = json.loads(amends("ledger export --json").stdout)
    assert (run["workflow_id"], [call["undo_arguments"]["name"] for call in run["calls"]]) == ("open", ["open"])
    assert [line for line in lines_of(str(tmp_path / "world")) if line.startswith("undo")] == ["undo refunded"]
