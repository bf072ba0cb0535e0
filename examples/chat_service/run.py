"""Hold a chat with the service, and check the trip that it leaves."""

from __future__ import annotations

import argparse
import contextlib
import json
import os
import secrets
import sys
from collections.abc import Iterator
from pathlib import Path

import httpx
import trips

from amends.kafka.settings import KafkaSettings
from amends.local.servers import ServerUnavailable, servers
from amends.local.servers.readiness import answers, wait_for
from amends.local.supervision.child_process import free_port, keep_folder, make_folder, remove_folder
from amends.local.supervision.components import ManagedProcesses, environment, make_topics

EXPECTED = ["9F", "hotel"]
WAIT_MS = 180_000


@contextlib.contextmanager
def started(kafka: str | None, redis: str | None, folder: Path) -> Iterator[httpx.Client]:
    """Run amends and the service, and yield a client of the service."""
    name = f"chat-{secrets.token_hex(4)}"
    port = free_port()
    with servers(kafka=kafka, redis=redis) as both:
        settings = KafkaSettings(
            bootstrap_servers=both.kafka.bootstrap_servers,
            topic_prefix=name,
            partitions=1,
            lanes=("default",),
            replication_factor=1,
        )
        make_topics(settings)
        variables = {
            **environment(settings, both.redis.url),
            "AMENDS_PROCESSOR__APPLICATION_ID": name,
            "AMENDS_PRODUCER__STANDING_WITHIN_MS": "60s",  # the first message waits for the processor to start
            "TRIPS_FILE": os.environ["TRIPS_FILE"],
        }
        parts = ManagedProcesses(variables, folder, where=Path(__file__).parent)
        try:
            parts.amends("processor", "processor")
            parts.amends("compensator", "compensator", "support_contracts")
            parts.python("service", "uvicorn", "service:app", "--port", str(port))
            is_ready = wait_for(
                lambda: answers(port),
                alive=lambda: all(part.child.alive for part in parts.running),
                deadline_ms=WAIT_MS,
            )
            if not is_ready:
                raise TimeoutError("gave up waiting for the service to start")
            url = f"http://127.0.0.1:{port}/chats/"
            with httpx.Client(base_url=url, timeout=WAIT_MS / 1000, trust_env=False) as service:
                yield service
        finally:
            parts.stop()


def send(service: httpx.Client, shown: str, **request: object) -> str:
    """Print a request and its reply. Return the id of the call that then waits for an approval, or ""."""
    print(f"    customer: {shown}")
    response = service.post("ada", json={"id": secrets.token_hex(8), **request}).raise_for_status()
    waiting = ""
    for line in response.iter_lines():
        [(kind, value)] = json.loads(line).items()
        if kind == "waiting":
            waiting = value[0]["id"]
            value = f"{value[0]['name']} {value[0]['args']}"
        print(f"    {kind + ':':9} {value}")
    return waiting


def say(service: httpx.Client, text: str) -> str:
    return send(service, text, text=text)


def hold_chat(service: httpx.Client) -> None:
    hotel = say(service, "Seat 7C, a hotel and a car, please.")
    car = send(service, "[Approve]", call=hotel, approve=True)
    send(service, "[Decline]", call=car, approve=False)
    say(service, "Can I have 1A instead?")
    say(service, "Then 9F. (The model now has an outage.)")
    wait_for(lambda: read_trip() == EXPECTED, alive=lambda: True, deadline_ms=WAIT_MS)


def read_trip() -> list[str]:
    return [trips.read_seat("ada"), *trips.list_extras("ada")]


def main() -> int:
    parser = argparse.ArgumentParser(description=__doc__)
    parser.add_argument("--kafka", help="use the Kafka at HOST:PORT instead of starting one")
    parser.add_argument("--redis", help="use the Redis at this URL instead of starting one")
    options = parser.parse_args()
    folder = make_folder("chat-service")
    os.environ["TRIPS_FILE"] = str(folder / "trips.sqlite")
    print("Starting Kafka, Redis, amends and the chat service.")
    try:
        with started(options.kafka, options.redis, folder) as service:
            hold_chat(service)
    except (TimeoutError, ServerUnavailable, httpx.HTTPError) as error:
        print(error, file=sys.stderr)
    trip = read_trip()
    print("The airline has recorded:", ", ".join(trip))
    if trip != EXPECTED:
        keep_folder(folder)
        print(f"The example failed. Its logs and records are in {folder}.", file=sys.stderr)
        return 1
    remove_folder(folder)
    return 0


if __name__ == "__main__":
    sys.exit(main())
