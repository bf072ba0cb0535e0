"""Place one order across three services, kill one of them halfway, and check that every effect is undone once."""

from __future__ import annotations

import argparse
import contextlib
import os
import secrets
import sys
import time
from collections.abc import Callable, Iterator
from concurrent.futures import ThreadPoolExecutor
from pathlib import Path

import httpx
import shop

from amends.kafka.settings import KafkaSettings
from amends.local.servers import ServerUnavailable, servers
from amends.local.servers.readiness import answers, wait_for
from amends.local.supervision.child_process import free_port, keep_folder, make_folder, remove_folder
from amends.local.supervision.components import ManagedProcess, ManagedProcesses, environment, make_topics

SERVICES = {"orders": "FastAPI on uvicorn", "billing": "Flask on gunicorn", "shipping": "a Celery worker"}
DONE = [("warehouse", "reserved"), ("bank", "charged"), ("carrier", "booked")]
UNDONE = [("carrier", "cancelled"), ("bank", "refunded"), ("warehouse", "released")]
WAIT_MS = 180_000


@contextlib.contextmanager
def started(kafka: str | None, redis: str | None, folder: Path) -> Iterator[tuple[dict[str, ManagedProcess], str]]:
    """Run amends and the three services. Yield the processes by name, and the URL of the orders service."""
    name, orders_port, billing_port = f"shop-{secrets.token_hex(4)}", free_port(), free_port()
    with servers(kafka=kafka, redis=redis) as both:
        print(f"    ({both})")
        settings = KafkaSettings(
            bootstrap_servers=both.kafka.bootstrap_servers,
            topic_prefix=name,
            partitions=2,
            lanes=("shop",),
            replication_factor=1,
        )
        make_topics(settings)
        variables = {
            **environment(settings, both.redis.url),
            "AMENDS_PROCESSOR__APPLICATION_ID": name,
            "AMENDS_PRODUCER__LEASE_MS": "8s",  # how long a dead service goes unnoticed
            "AMENDS_PRODUCER__STANDING_WITHIN_MS": "60s",  # the first request waits for the processor to start
            "AMENDS_SERVICES__SECRETS": secrets.token_urlsafe(32),
            "SHOP_FOLDER": str(folder),
            "BILLING_URL": f"http://127.0.0.1:{billing_port}",
            "REDIS_URL": both.redis.url,
            "SHIPPING_QUEUE": name,
        }
        parts = ManagedProcesses(variables, folder, where=Path(__file__).parent)
        try:
            parts.amends("processor", "processor")
            parts.amends("compensator", "compensator", "shop", "--lane", "shop")
            parts.python("orders", "uvicorn", "orders:app", "--port", str(orders_port))
            gunicorn = f"billing:app --preload --no-control-socket --bind 127.0.0.1:{billing_port}"
            parts.python("billing", "gunicorn", *gunicorn.split())
            worker = "-A shipping worker --concurrency 1 --loglevel INFO --without-mingle --without-gossip"
            parts.python("shipping", "celery", *worker.split())
            running = {part.name: part for part in parts.running}
            wait(
                "the services to start",
                lambda: answers(orders_port) and answers(billing_port) and "ready." in running["shipping"].log_tail(),
                running,
            )
            yield running, f"http://127.0.0.1:{orders_port}"
        finally:
            for part in parts.running:
                if part.child.alive:
                    part.kill()


def wait(what: str, is_ready: Callable[[], bool], running: dict[str, ManagedProcess]) -> None:
    if not wait_for(is_ready, alive=lambda: all(part.child.alive for part in running.values()), deadline_ms=WAIT_MS):
        dead = "".join(f"\n{part.name} exited:\n{part.log_tail()}" for part in running.values() if not part.child.alive)
        raise TimeoutError(f"gave up waiting for {what}{dead}")


def place_order(url: str) -> str:
    try:
        return f"HTTP {httpx.post(f'{url}/orders/4711', timeout=WAIT_MS / 1000, trust_env=False).status_code}"
    except httpx.TransportError:
        return "a broken connection"


def print_records(start: int) -> None:
    for system, action, id in shop.read_records()[start:]:
        print(f"    {system:<10} {action:<10} {id}")


def tell_story(victim: str, kafka: str | None, redis: str | None, folder: Path) -> bool:
    """Return whether the outside records are as they should be."""
    print("Starting Kafka, Redis, amends and three services:")
    print(*(f"    {name:<10} {kind}" for name, kind in SERVICES.items()), sep="\n")
    with ThreadPoolExecutor() as customer, started(kafka, redis, folder) as (running, url):
        print("A customer places order 4711. Orders calls billing, and billing sends a task to shipping:")
        answer = customer.submit(place_order, url)
        wait("the three effects", lambda: (folder / "printing").exists() or answer.done(), running)
        print_records(0)
        if victim in SERVICES:
            print(f"While the label is printing, {victim} is killed with SIGKILL.")
            running.pop(victim).kill()
        (folder / "printed").touch()
        print(f"The customer gets {answer.result()}.")
        expected = DONE + UNDONE if victim in SERVICES else DONE
        if victim in SERVICES:
            print("amends rolls the workflow back in all three services:")
            wait("the rollback", lambda: len(shop.read_records()) >= len(expected), running)
        time.sleep(1)  # a second undo would follow closely
        print_records(len(DONE))
    return sorted((system, action) for system, action, _ in shop.read_records()) == sorted(expected)


def main() -> int:
    parser = argparse.ArgumentParser(description=__doc__)
    parser.add_argument("--kill", choices=[*SERVICES, "none"], default="billing", help="default: billing")
    parser.add_argument("--kafka", help="use the Kafka at HOST:PORT instead of starting one")
    parser.add_argument("--redis", help="use the Redis at this URL instead of starting one")
    options = parser.parse_args()
    folder = make_folder("three-services")
    os.environ["SHOP_FOLDER"] = str(folder)
    try:
        is_right = tell_story(options.kill, options.kafka, options.redis, folder)
    except (TimeoutError, ServerUnavailable) as error:
        print(error, file=sys.stderr)
        is_right = False
    if not is_right:
        keep_folder(folder)
        print(f"The example failed. Its logs and records are in {folder}.", file=sys.stderr)
        return 1
    remove_folder(folder)
    print("All three effects stand." if options.kill == "none" else "All three effects were undone exactly once.")
    return 0


if __name__ == "__main__":
    sys.exit(main())
