"""Hold two chats with the service, and check the bookings that they leave."""

from __future__ import annotations

import argparse
import contextlib
import json
import os
import secrets
import subprocess
import sys
from collections.abc import Callable, Iterator
from pathlib import Path

import httpx
import travel

from amends.kafka.settings import KafkaSettings
from amends.local.servers import ServerUnavailable, servers
from amends.local.servers.readiness import answers, wait_for
from amends.local.supervision.child_process import free_port, keep_folder, make_folder, remove_folder
from amends.local.supervision.components import AMENDS, ManagedProcesses, environment, make_topics

EXPECTED = [
    *("booked flight to Rome", "booked taxi in Rome", "paid trip to Rome"),
    *("booked flight to Oslo", "cancelled flight to Oslo"),
]
WAIT_MS = 180_000


@contextlib.contextmanager
def started(kafka: str | None, redis: str | None, folder: Path) -> Iterator[tuple[httpx.Client, dict[str, str]]]:
    """Run amends, the model and the service. Yield a client of the service, and the variables for amends' commands."""
    name, model_port, service_port = f"chat-{secrets.token_hex(4)}", free_port(), free_port()
    with servers(kafka=kafka, redis=redis) as both:
        settings = KafkaSettings(
            bootstrap_servers=both.kafka.bootstrap_servers,
            topic_prefix=name,
            partitions=1,
            lanes=("travel",),
            replication_factor=1,
        )
        make_topics(settings)
        variables = {
            **environment(settings, both.redis.url),
            "AMENDS_PROCESSOR__APPLICATION_ID": name,
            "AMENDS_PRODUCER__STANDING_WITHIN_MS": "60s",  # the first message waits for the processor to start
            "TRAVEL_FOLDER": str(folder),
            "OPENAI_BASE_URL": f"http://127.0.0.1:{model_port}/v1",
            "OPENAI_API_KEY": "dummy",
            "MODEL": "scripted",
            "NO_PROXY": "127.0.0.1",
            "no_proxy": "127.0.0.1",
        }
        parts = ManagedProcesses(variables, folder, where=Path(__file__).parent)
        try:
            parts.amends("processor", "processor")
            parts.amends("compensator", "compensator", "travel", "--lane", "travel")
            parts.python("model", "uvicorn", "model:app", "--port", str(model_port))
            parts.python("service", "uvicorn", "service:app", "--port", str(service_port))
            wait(
                "the service to start",
                lambda: answers(model_port) and answers(service_port),
                lambda: all(part.child.alive for part in parts.running),
            )
            url = f"http://127.0.0.1:{service_port}/chats/"
            with httpx.Client(base_url=url, timeout=WAIT_MS / 1000, trust_env=False) as service:
                yield service, variables
        finally:
            parts.stop()


def wait(what: str, is_ready: Callable[[], bool], alive: Callable[[], bool] = lambda: True) -> None:
    if not wait_for(is_ready, alive=alive, deadline_ms=WAIT_MS):
        raise TimeoutError(f"gave up waiting for {what}")


def say(service: httpx.Client, chat: str, text: str) -> None:
    print(f"    user:     {text}")
    show(service.post(chat, json={"text": text}).raise_for_status().json())


def show(reply: dict[str, str]) -> None:
    print(f"    agent:    {reply['text']} [{reply['status']}]")


def approve(variables: dict[str, str]) -> None:
    """Approve the one waiting request with the commands that an operator would use."""

    def amends(*arguments: str) -> str:
        command = [*AMENDS, "approvals", *arguments]
        return subprocess.run(
            command, env={**os.environ, **variables}, stdout=subprocess.PIPE, text=True, check=True
        ).stdout

    wait("the approval request", lambda: bool(json.loads(amends("list", "--json"))))
    request = json.loads(amends("list", "--json"))[0]["request"]
    print(f"    operator: amends approvals approve {request}")
    amends("approve", request, "--reason", "The price is right.", "--yes")


def hold_chats(service: httpx.Client, variables: dict[str, str]) -> None:
    print("The first user accepts a taxi, and an operator approves the payment:")
    say(service, "first", "Book a flight and a car in Rome.")
    say(service, "first", "Yes, please.")
    approve(variables)
    wait("the agent to resume", lambda: service.get("first").json()["status"] != "waiting")
    show(service.get("first").json())
    print("The second user declines the taxi:")
    say(service, "second", "Book a flight and a car in Oslo.")
    say(service, "second", "No, thank you.")
    wait("the rollback", lambda: len(travel.read_records()) >= len(EXPECTED))


def main() -> int:
    parser = argparse.ArgumentParser(description=__doc__)
    parser.add_argument("--kafka", help="use the Kafka at HOST:PORT instead of starting one")
    parser.add_argument("--redis", help="use the Redis at this URL instead of starting one")
    options = parser.parse_args()
    folder = make_folder("chat-service")
    os.environ["TRAVEL_FOLDER"] = str(folder)
    print("Starting Kafka, Redis, amends, a scripted model and the chat service.")
    try:
        with started(options.kafka, options.redis, folder) as (service, variables):
            hold_chats(service, variables)
    except (TimeoutError, ServerUnavailable, httpx.HTTPError, subprocess.CalledProcessError) as error:
        print(error, file=sys.stderr)
    records = travel.read_records()
    print("The travel services have recorded:", *records, sep="\n    ")
    if records != EXPECTED:
        keep_folder(folder)
        print(f"The example failed. Its logs and records are in {folder}.", file=sys.stderr)
        return 1
    remove_folder(folder)
    return 0


if __name__ == "__main__":
    sys.exit(main())
