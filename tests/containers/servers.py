"""Runs test servers in containers through testcontainers, if Docker is running and can get their images.

Otherwise the fixtures use the next source. The check takes at most a second on a machine without Docker.
"""

from __future__ import annotations

import functools
import os
from collections.abc import Callable, Mapping
from pathlib import Path
from typing import Any

import yaml
from tests.containers.remover import Remover

from amends.local.errors import ServerUnavailable
from amends.local.servers.kafka import KafkaServer
from amends.local.servers.kafka_jars import server_properties
from amends.local.servers.readiness import kafka_answers, redis_answers, wait_for
from amends.local.servers.redis import DURABLE, RedisServer
from amends.local.supervision.child_process import free_port

COMPOSE = Path(__file__).parents[2] / "docker-compose.yml"
REAPER_DISABLED = "TESTCONTAINERS_RYUK_DISABLED"
ANSWERS_WITHIN_S = 1
FIRST_BYTES_WITHIN_S = 20
START_DEADLINE_MS = 120_000
CONTROLLER_PORT = 9093
REDIS_PORT = 6379

remover = Remover()
"""Removes this process's containers even if the process is terminated or killed."""


def image_of(service: str) -> str:
    """Return the image of a service in docker-compose.yml, so that the tests run the same version."""
    return str(yaml.safe_load(COMPOSE.read_text("utf-8"))["services"][service]["image"])


@functools.cache
def why_no_container(service: str) -> str | None:
    """Return why a service of docker-compose.yml cannot run in a container here, or None if it can."""
    if not _has_socket():
        return "Docker is not running"
    try:
        import docker
        import testcontainers  # noqa: F401 - only checks that it is installed
    except ModuleNotFoundError as missing:
        return f"{missing.name} is not installed"
    try:
        client = docker.from_env(timeout=ANSWERS_WITHIN_S)
    except docker.errors.DockerException as silent:
        return f"Docker does not respond: {silent}"
    try:
        client.api.timeout = FIRST_BYTES_WITHIN_S
        _disable_missing_reaper(client)
        return _fetched(client, image_of(service))
    finally:
        client.close()


def _has_socket() -> bool:
    host = os.environ.get("DOCKER_HOST", "unix:///var/run/docker.sock")
    return not host.startswith("unix://") or Path(host.removeprefix("unix://")).exists()


def _fetched(client: Any, image: str) -> str | None:
    import docker
    import requests

    try:
        client.images.get(image)
    except docker.errors.ImageNotFound:
        try:
            client.images.pull(image)
        except (docker.errors.DockerException, requests.RequestException) as failed:
            return f"Docker cannot pull {image}: {failed}"
    return None


def _disable_missing_reaper(client: Any) -> None:
    """Disable the testcontainers reaper if its image is missing. The fixtures stop their own containers."""
    import docker
    from testcontainers.core.config import testcontainers_config

    try:
        client.images.get(testcontainers_config.ryuk_image)
    except docker.errors.ImageNotFound:
        os.environ.setdefault(REAPER_DISABLED, "true")


class _Container:
    """A container with one port, published under the same number on loopback. Its data lasts until it is stopped."""

    def __init__(self, image: str, *, port: int, inner_port: int, env: Mapping[str, str], command: list[str]) -> None:
        from testcontainers.core.container import DockerContainer

        self.port = port
        ports = {f"{inner_port}/tcp": ("127.0.0.1", port)}
        self._container = DockerContainer(image, env=dict(env), command=command or None, ports=None)  # type: ignore[arg-type]
        self._container.ports = ports  # type: ignore[assignment]
        self._started = False

    @property
    def _id(self) -> str:
        return str(self._container.get_wrapped_container().id)

    @property
    def pid(self) -> int:
        """Return the host's process id for the container's process 1."""
        found = self._container.get_wrapped_container()
        found.reload()
        return int(found.attrs["State"]["Pid"])

    def start(self) -> None:
        if self._started:
            self._container.get_wrapped_container().start()
        else:
            self._container.start()
            self._started = True
            remover.track(self._id)

    def alive(self) -> bool:
        found = self._container.get_wrapped_container()
        found.reload()
        return str(found.status) in {"created", "running", "restarting"}

    def kill(self) -> None:
        self._container.get_wrapped_container().kill("SIGKILL")

    def end(self) -> None:
        self._container.get_wrapped_container().stop(timeout=30)

    def remove(self) -> None:
        named = self._id if self._started else None
        self._container.stop()
        if named is not None:
            remover.forget(named)

    def log_tail(self) -> str:
        output: bytes = self._container.get_wrapped_container().logs(tail=8)
        return output.decode(errors="replace")


class _ContainerServer:
    """The operations that `KafkaServer` and `RedisServer` share, implemented for a container."""

    kind: str
    _box: _Container
    _answers: Callable[[str, int], bool]

    @property
    def pid(self) -> int:
        return self._box.pid

    def kill(self) -> None:
        self._box.kill()

    def restart(self) -> None:
        self._box.end()
        self.start()

    def stop(self) -> None:
        self._box.remove()

    def start(self) -> None:
        """Start the server and wait until it responds. Raises ServerUnavailable."""
        self._box.start()
        if not wait_for(
            lambda: self._answers("127.0.0.1", self._box.port),
            alive=self._box.alive, deadline_ms=START_DEADLINE_MS, every_ms=100,
        ):  # fmt: skip
            raise ServerUnavailable(f"{self.kind} did not start on port {self._box.port}:\n{self._box.log_tail()}")


class ContainerKafka(_ContainerServer, KafkaServer):
    """Apache Kafka in a container."""

    _answers = staticmethod(kafka_answers)

    def __init__(self, image: str) -> None:
        port = free_port()
        super().__init__(f"127.0.0.1:{port}", f"apache-kafka {_tag(image)} in a container")
        env = {**_as_variables(port), "KAFKA_HEAP_OPTS": "-Xmx512m -Xms128m"}
        self._box = _Container(image, port=port, inner_port=port, env=env, command=[])


class ContainerRedis(_ContainerServer, RedisServer):
    """Redis in a container."""

    _answers = staticmethod(redis_answers)

    def __init__(self, image: str) -> None:
        port = free_port()
        super().__init__(f"redis://127.0.0.1:{port}/0", f"redis {_tag(image)} in a container")
        # The port is published only on loopback, but inside the container every client looks remote.
        command = ["redis-server", "--protected-mode", "no", *DURABLE]
        self._box = _Container(image, port=port, inner_port=REDIS_PORT, env={}, command=command)


def _tag(image: str) -> str:
    return image.rpartition(":")[2]


def _as_variables(port: int) -> dict[str, str]:
    """Return a local broker's settings as the environment variables that the image reads."""
    text = server_properties(broker_port=port, controller_port=CONTROLLER_PORT, data=Path("/var/lib/kafka/data"))
    settings = dict(line.split("=", 1) for line in text.splitlines())
    # The broker advertises the host's loopback, so it must listen on all of the container's interfaces.
    settings["listeners"] = f"PLAINTEXT://:{port},CONTROLLER://127.0.0.1:{CONTROLLER_PORT}"
    return {f"KAFKA_{name.upper().replace('.', '_')}": value for name, value in settings.items()}


def start_kafka_container() -> KafkaServer:
    """Return a started Apache Kafka. Raises ServerUnavailable."""
    return _started(ContainerKafka(image_of("kafka")))


def start_redis_container() -> RedisServer:
    """Return a started Redis. Raises ServerUnavailable."""
    return _started(ContainerRedis(image_of("redis")))


def _started[Boxed: _ContainerServer](server: Boxed) -> Boxed:
    try:
        server.start()
    except BaseException:
        server.stop()
        raise
    return server
