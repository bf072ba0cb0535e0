"""Serve the chat on a free port, with Kafka, Redis and amends, until Ctrl-C."""

from __future__ import annotations

import argparse
import json
import secrets
import sys
import time
from pathlib import Path

from amends.common.http_requests import send_request
from amends.kafka.settings import KafkaSettings
from amends.local.servers import ServerUnavailable, servers
from amends.local.servers.readiness import answers, wait_for
from amends.local.supervision.child_process import free_port, keep_folder, make_folder, remove_folder
from amends.local.supervision.components import ManagedProcesses, environment, make_topics

WAIT_MS = 180_000


def is_processing(health_port: int) -> bool:
    """Return whether the processor has its partition, so that the first message need not wait for it."""
    try:
        return bool(json.loads(send_request(f"http://127.0.0.1:{health_port}/healthz", timeout_s=2).body)["partitions"])
    except (OSError, ValueError, KeyError):
        return False


def serve(kafka: str | None, redis: str | None, folder: Path) -> None:
    """Run amends and the service. Return only if one of them fails."""
    name = f"chat-{secrets.token_hex(4)}"
    port, health_port = free_port(), free_port()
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
            "AMENDS_PROCESSOR__HEALTH_PORT": str(health_port),
            "TRIPS_FILE": str(folder / "trips.sqlite"),
        }
        parts = ManagedProcesses(variables, folder, where=Path(__file__).parent)
        try:
            parts.amends("processor", "processor")
            parts.amends("compensator", "compensator", "support_contracts")
            parts.python("service", "uvicorn", "service:app", "--port", str(port))
            if wait_for(
                lambda: answers(port) and is_processing(health_port),
                alive=lambda: not parts.dead(parts.running),
                deadline_ms=WAIT_MS,
            ):
                print(f"The airline's database is {variables['TRIPS_FILE']}")
                print(f"Open http://127.0.0.1:{port} to chat. Ctrl-C stops everything.", flush=True)
                while not parts.dead(parts.running):
                    time.sleep(0.5)
        finally:
            parts.stop()


def main() -> int:
    parser = argparse.ArgumentParser(description=__doc__)
    parser.add_argument("--kafka", help="use the Kafka at HOST:PORT instead of starting one")
    parser.add_argument("--redis", help="use the Redis at this URL instead of starting one")
    options = parser.parse_args()
    folder = make_folder("chat-service")
    print("Starting Kafka, Redis, amends and the chat service.")
    try:
        serve(options.kafka, options.redis, folder)
    except KeyboardInterrupt:
        remove_folder(folder)
        return 0
    except (TimeoutError, ServerUnavailable) as error:
        print(error, file=sys.stderr)
    keep_folder(folder)
    print(f"The example failed. Its logs and records are in {folder}.", file=sys.stderr)
    return 1


if __name__ == "__main__":
    sys.exit(main())
