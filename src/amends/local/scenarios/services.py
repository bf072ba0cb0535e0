"""Starts and controls the demo's external services, and registers the test card that orders are paid with.

The payment service, its fault proxy, the warehouse and the carrier each run in their own process.
"""

from __future__ import annotations

import contextlib
import sys
from collections.abc import Callable, Iterator, Mapping
from functools import partial
from pathlib import Path
from typing import Any

import stripe

from amends.local.errors import ServerUnavailable
from amends.local.servers.readiness import answers, wait_for
from amends.local.story.audit import STRIPE_TOKEN, Addresses, ServiceEffect, read_service_effects
from amends.local.story.remote import Unavailable, call
from amends.local.supervision.child_process import Child, free_port, make_folder, remove_folder
from amends.schemas._record import Record

START_DEADLINE_MS = 30_000
PAYMENTS = "STORY_PAYMENTS_URL"
WAREHOUSE = "STORY_WAREHOUSE_URL"
SHIPPING = "STORY_SHIPPING_URL"


class DemoServices(Record):
    """The example services of one run, with methods to inject faults and read their effects."""

    addresses: Addresses

    @property
    def environment(self) -> Mapping[str, str]:
        """The environment variables that give the example tools the services' URLs."""
        return {
            PAYMENTS: self.addresses.payments,
            WAREHOUSE: self.addresses.warehouse,
            SHIPPING: self.addresses.shipping,
        }

    def world(self) -> list[ServiceEffect]:
        return read_service_effects(self.addresses)

    def set_fault(self, base: str, call_name: str, fault: str, times: int = 1) -> None:
        """Arm a fault (see `story/faults.py`) in the service at the URL `base`."""
        call("POST", f"{base}/faults", {"call": call_name, "fault": fault, "times": times})

    def clear_faults(self, base: str) -> None:
        call("DELETE", f"{base}/faults")

    def held(self, base: str) -> list[dict[str, Any]]:
        """Return the calls that the service is currently holding."""
        held: list[dict[str, Any]] = call("GET", f"{base}/held")
        return held

    def let_go(self, base: str) -> None:
        """Close the connections of the held calls without responding."""
        call("DELETE", f"{base}/held")


@contextlib.contextmanager
def demo_services() -> Iterator[DemoServices]:
    """Run the services for the duration of a `with` block. Raises ServerUnavailable if one does not start."""
    folder = make_folder("story")
    stripe, gate, warehouse, shipping = (free_port() for _ in range(4))
    commands = {
        stripe: ["amends.local.story.payments", str(stripe)],
        gate: ["amends.local.story.gate", "--port", str(gate), "--upstream", f"http://127.0.0.1:{stripe}"],
        warehouse: _service("warehouse", warehouse, folder),
        shipping: _service("shipping", shipping, folder),
    }
    try:
        with _running(commands, folder, lambda port: answers(port) if port == stripe else _healthy(port)):
            yield DemoServices(Addresses(*(f"http://127.0.0.1:{port}" for port in (gate, warehouse, shipping))))
    finally:
        remove_folder(folder)


@contextlib.contextmanager
def booking_service(folder: Path) -> Iterator[str]:
    """Run the travel service for the duration of a `with` block, and yield its URL. Raises ServerUnavailable."""
    port = free_port()
    with _running({port: _service("bookings", port, folder)}, folder, _healthy):
        yield f"http://127.0.0.1:{port}"


@contextlib.contextmanager
def _running(modules: Mapping[int, list[str]], folder: Path, is_ready: Callable[[int], bool]) -> Iterator[None]:
    """Run a Python module with its arguments for each port, and wait until all are ready."""
    started = []
    try:
        for port, arguments in modules.items():
            command = [sys.executable, "-m", *arguments]
            started.append((port, command, Child(command, folder=folder)))
        for port, command, child in started:
            if not wait_for(partial(is_ready, port), alive=partial(_runs, child), deadline_ms=START_DEADLINE_MS):
                raise ServerUnavailable(f"a demo service did not start: {' '.join(command)}")
        yield
    finally:
        for _, _, child in started:
            child.stop(2_000)


def _service(name: str, port: int, folder: Path) -> list[str]:
    return [f"amends.local.story.{name}", "--port", str(port), "--database", f"{folder}/{name}.sqlite"]


def _runs(child: Child) -> bool:
    return child.alive


def _healthy(port: int) -> bool:
    try:
        return bool(call("GET", f"http://127.0.0.1:{port}/healthz", timeout_s=1)["ok"])
    except Unavailable:
        return False


def payment_method(outside: DemoServices) -> str:
    """Store a customer's card with the payment service and return its id."""
    client = stripe.StripeClient(
        STRIPE_TOKEN, base_addresses={"api": outside.addresses.payments}, max_network_retries=0
    )
    card: stripe.params.PaymentMethodCreateParamsCard = {
        "number": "4242424242424242",
        "exp_month": 12,
        "exp_year": 2040,
        "cvc": "123",
    }
    return client.v1.payment_methods.create({"type": "card", "card": card}).id
