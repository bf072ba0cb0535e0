"""Local servers start, restart with the same port and data, and clean up after themselves."""

from __future__ import annotations

import os
import re
import shutil
import signal
import socket
import subprocess
import sys
import time
from pathlib import Path

import psutil
import pytest
import redis
from confluent_kafka import Consumer, Producer, TopicPartition
from confluent_kafka.admin import AdminClient
from confluent_kafka.cimpl import NewTopic
from tests.support.kafka_helpers import eventually

from amends.local.errors import ServerUnavailable
from amends.local.servers.downloads import cache_folder
from amends.local.servers.kafka import KafkaServer, start_kafka
from amends.local.servers.provision import servers
from amends.local.servers.redis import RedisServer, start_redis
from amends.local.supervision.child_process import Child, free_port, make_folder

pytestmark = pytest.mark.sampled


def make_topic(server: KafkaServer, name: str) -> None:
    admin = AdminClient({"bootstrap.servers": server.bootstrap_servers})
    admin.create_topics([NewTopic(name, 1, 1)])[name].result(20)


def write(server: KafkaServer, topic: str, value: bytes) -> None:
    producer = Producer({"bootstrap.servers": server.bootstrap_servers, "acks": "all"})
    producer.produce(topic, value)
    assert producer.flush(20) == 0


def read_first(server: KafkaServer, topic: str) -> bytes | None:
    consumer = Consumer(
        {"bootstrap.servers": server.bootstrap_servers, "group.id": "reader", "enable.auto.commit": False}
    )
    consumer.assign([TopicPartition(topic, 0, 0)])
    try:
        message = consumer.poll(20)
        assert message is not None
        assert message.error() is None, message.error()
        return message.value()
    finally:
        consumer.close()


def is_gone(pid: int, deadline_s: float = 10) -> bool:
    end = time.monotonic() + deadline_s
    while time.monotonic() < end:
        try:
            stat = Path(f"/proc/{pid}/stat").read_text(encoding="ascii", errors="replace")
        except OSError:
            return True
        if stat.rpartition(")")[2].split()[0] == "Z":  # dead; its adoptive parent has not looked yet
            return True
        time.sleep(0.02)
    return False


@pytest.mark.failure_case("C41")
@pytest.mark.kafka
@pytest.mark.exhaustive
def test_apache_kafka_keeps_acknowledged_records_over_a_kill_and_a_restart(own_kafka: KafkaServer) -> None:
    address = own_kafka.bootstrap_servers
    make_topic(own_kafka, "kept")
    write(own_kafka, "kept", b"acknowledged")
    own_kafka.kill()
    own_kafka.restart()
    assert own_kafka.bootstrap_servers == address
    assert own_kafka.kind.startswith("apache-kafka 4.")
    assert read_first(own_kafka, "kept") == b"acknowledged"


@pytest.mark.redis
def test_a_redis_server_appends_and_never_evicts_and_keeps_its_data_over_a_restart(own_redis: RedisServer) -> None:
    with redis.Redis.from_url(own_redis.url, decode_responses=True) as client:
        assert client.config_get("maxmemory-policy") == {"maxmemory-policy": "noeviction"}
        assert client.config_get("appendonly") == {"appendonly": "yes"}
        client.set("kept", "yes")
    own_redis.restart()
    with redis.Redis.from_url(own_redis.url, decode_responses=True) as client:
        assert client.get("kept") == "yes"


def test_valkey_also_appends_and_never_evicts(valkey_url: str) -> None:
    with redis.Redis.from_url(valkey_url, decode_responses=True) as client:
        assert client.config_get("maxmemory-policy") == {"maxmemory-policy": "noeviction"}
        assert client.config_get("appendonly") == {"appendonly": "yes"}


def test_downloaded_servers_stop_with_the_block_and_leave_no_process_and_no_folder() -> None:
    with servers(embedded=True) as both:
        assert all(
            Path(psutil.Process(s.pid).exe()).is_relative_to(cache_folder().resolve()) for s in (both.kafka, both.redis)
        )
        pids = [both.kafka.pid, both.redis.pid]
        folders = [both.kafka.folder, both.redis.folder]
        assert all(folder is not None and folder.exists() for folder in folders)
    assert all(is_gone(pid) for pid in pids)
    assert not any(folder is not None and folder.exists() for folder in folders)


def test_given_servers_are_taken_as_they_are_and_never_stopped() -> None:
    with servers(kafka="127.0.0.1:1", redis="redis://127.0.0.1:2/0") as both:
        assert both.kafka.bootstrap_servers == "127.0.0.1:1"
        assert both.redis.url == "redis://127.0.0.1:2/0"
        with pytest.raises(ServerUnavailable, match="is an external"):
            both.kafka.restart()
        with pytest.raises(ServerUnavailable, match="amends is not running a"):
            both.redis.kill()


@pytest.fixture(scope="module")
def killed_data(tmp_path_factory):
    """The folder of a Kafka and a Valkey that were killed right after a write."""
    folder = tmp_path_factory.mktemp("kept") / "my dätä, 日本"
    broker = start_kafka(data_dir=folder / "kafka")
    make_topic(broker, "early")
    write(broker, "early", b"checkpointed")
    watermarks = folder / "kafka/data/replication-offset-checkpoint"
    eventually(lambda: "early 0 1" in watermarks.read_text() or None, 60)
    make_topic(broker, "late")
    write(broker, "late", b"acknowledged")
    broker.kill()
    registry = start_redis(preference="embedded", data_dir=folder / "redis")
    with redis.Redis.from_url(registry.url) as client:
        client.set("kept", "yes")
    registry.kill()
    broker.stop()
    registry.stop()
    return folder.rename(folder.with_name("moved"))


@pytest.mark.exhaustive
def test_kept_data_survives_a_kill_and_a_move_and_is_served_on_the_given_port(killed_data, tmp_path, request):
    folder, ports = shutil.copytree(killed_data, tmp_path / "ünd here"), (free_port(), free_port())
    broker = start_kafka(data_dir=folder / "kafka", port=ports[0])
    request.addfinalizer(broker.stop)
    request.addfinalizer(start_redis(data_dir=folder / "redis", port=ports[1]).stop)
    assert broker.bootstrap_servers == f"127.0.0.1:{ports[0]}"
    assert [read_first(broker, topic) for topic in ("early", "late")] == [b"checkpointed", b"acknowledged"]
    with redis.Redis("127.0.0.1", ports[1]) as client:
        assert client.get("kept") == b"yes"


def cut_short(path):
    path.write_bytes(path.read_bytes()[:-5])


def overwrite(path):
    path.write_bytes(b"\xffgarbage\n")


def read_files(folder):
    return {path: path.read_bytes() for path in folder.rglob("*") if path.is_file() and path.name != "server.log"}


@pytest.mark.parametrize(
    ("pattern", "damage", "cause"),
    [
        ("kafka/data", shutil.rmtree, "data is missing"),
        ("kafka/data/meta.properties", Path.unlink, "meta.properties"),
        ("kafka/data/meta.properties", overwrite, "meta.properties"),
        ("kafka/data/__cluster_metadata-0", shutil.rmtree, "lacks the topic early"),
        ("kafka/data/replication-offset-checkpoint", Path.unlink, "checkpoint is missing"),
        ("kafka/data/early-0", shutil.rmtree, "early-0 has lost records"),
        ("kafka/data/early-0/*.log", cut_short, "early-0 has lost records"),
        ("redis/appendonlydir", shutil.rmtree, "manifest is missing"),
        ("redis/*/*.manifest", Path.unlink, "manifest is missing"),
        ("redis/*/*.incr.aof", Path.unlink, "incr.aof"),
        ("redis/*/*.incr.aof", overwrite, "Bad file format"),
        ("redis/*/*.incr.aof", cut_short, "Unexpected end of file"),
    ],
)
def test_damaged_data_is_refused_and_left_as_it_is(killed_data, tmp_path, pattern, damage, cause):
    name = pattern.partition("/")[0]
    folder = shutil.copytree(killed_data / name, tmp_path / name)
    damage(*tmp_path.glob(pattern))
    before = read_files(folder)
    with pytest.raises(ServerUnavailable, match=cause) as refused:
        start_kafka(data_dir=folder) if name == "kafka" else start_redis(preference="embedded", data_dir=folder)
    assert f"data in {folder}" in str(refused.value)
    assert ("--fresh" in str(refused.value)) == (name == "kafka")  # it would discard an intact ledger with Redis
    assert read_files(folder) == before


@pytest.mark.parametrize("start", [pytest.param(start_kafka, marks=pytest.mark.exhaustive), start_redis])
def test_a_second_server_is_kept_out_of_a_folder_that_is_in_use(start, tmp_path, request):
    first = start(data_dir=tmp_path)
    request.addfinalizer(first.stop)
    with pytest.raises(ServerUnavailable, match="a server is still running") as refused:
        start(data_dir=tmp_path).stop()
    assert "damaged" not in str(refused.value)


@pytest.mark.parametrize("start", [start_kafka, start_redis])
def test_a_taken_port_is_refused_before_anything_is_written(start, tmp_path):
    with socket.create_server(("127.0.0.1", 0)) as taken:
        port = taken.getsockname()[1]
        with pytest.raises(ServerUnavailable, match=f"{port}: the port is taken"):
            start(data_dir=tmp_path, port=port)
    assert not list(tmp_path.iterdir())


@pytest.mark.exhaustive
@pytest.mark.kafka
def test_kafka_starts_although_another_process_has_taken_its_controller_port(tmp_path, monkeypatch, request):
    with socket.create_server(("127.0.0.1", 0)) as other:
        ports = [free_port(), other.getsockname()[1]]
        monkeypatch.setattr("amends.local.servers.kafka.free_port", ports.pop)
        server = start_kafka(data_dir=tmp_path)
    request.addfinalizer(server.stop)
    admin = AdminClient({"bootstrap.servers": server.bootstrap_servers})
    assert (len(admin.list_topics(timeout=60).brokers), ports) == (1, [])


@pytest.mark.exhaustive
@pytest.mark.kafka
def test_two_processes_that_fetch_the_jars_at_once_both_get_them_whole(tmp_path: Path) -> None:
    program = (
        "from amends.local.servers import kafka_jars as jars; "
        "found = jars.resolve(); print(found.version, len(list(found.jars.iterdir())))"
    )
    cache = tmp_path / "my cäche 日本"
    environment = {**os.environ, "XDG_CACHE_HOME": str(cache)}
    both = [
        subprocess.Popen([sys.executable, "-c", program], env=environment, stdout=subprocess.PIPE, text=True)
        for _ in range(2)
    ]
    output = [process.communicate(timeout=200)[0] for process in both]
    assert output[0] == output[1]
    assert re.fullmatch(r"4\.\d+\.\d+ \d\d\n", output[0])
    assert sorted(entry.suffix for entry in cache.glob("amends/kafka-*")) == ["", ".lock"]
    assert not list(cache.glob("amends/*.partial"))


PARENT = """
import sys, time
from amends.local.supervision.child_process import Child, make_folder
folder = make_folder("orphan")
child = Child([sys.executable, "-c", "import time; time.sleep(60)"])
print(child.pid, folder, flush=True)
time.sleep(60)
"""


def test_child_processes_and_folders_of_a_killed_parent_are_removed() -> None:
    with subprocess.Popen([sys.executable, "-c", PARENT], stdout=subprocess.PIPE, text=True) as parent:
        assert parent.stdout is not None
        pid, folder = parent.stdout.readline().split()
        assert Path(folder).is_dir()
        os.kill(parent.pid, signal.SIGKILL)
        parent.wait()
    assert is_gone(int(pid))
    end = time.monotonic() + 10
    while Path(folder).exists():
        assert time.monotonic() < end
        time.sleep(0.02)


def test_a_frozen_child_is_stopped_too() -> None:
    folder = make_folder("frozen")
    child = Child([sys.executable, "-c", "import time; time.sleep(60)"], folder=folder)
    os.kill(child.pid, signal.SIGSTOP)
    assert child.stop() == -signal.SIGTERM
    folder.rmdir()
