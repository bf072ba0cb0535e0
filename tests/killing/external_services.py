"""The demo's external services, each behind a fault proxy."""

from __future__ import annotations

import contextlib
import threading
from collections.abc import Iterator, Mapping
from dataclasses import dataclass

from tests.killing.fault_proxy import Orders, make_proxy

from amends.local.scenarios.services import PAYMENTS, SHIPPING, WAREHOUSE, DemoServices


@dataclass(frozen=True, slots=True)
class FaultProxies:
    """The fault proxies, and the addresses at which tools reach them."""

    orders: Orders
    environment: Mapping[str, str]


@contextlib.contextmanager
def fault_proxies(outside: DemoServices) -> Iterator[FaultProxies]:
    """Run a fault proxy in front of each service during the block."""
    orders = Orders(lambda order, strike, port: False)
    addresses, servers = {}, []
    upstream = {
        PAYMENTS: outside.addresses.payments,
        WAREHOUSE: outside.addresses.warehouse,
        SHIPPING: outside.addresses.shipping,
    }
    for name, address in upstream.items():
        server = make_proxy(address, orders, stripe=name == PAYMENTS)
        servers.append(server)
        addresses[name] = f"http://127.0.0.1:{server.server_address[1]}"
        threading.Thread(target=server.serve_forever, args=(0.05,), daemon=True).start()
    try:
        yield FaultProxies(orders, addresses)
    finally:
        for server in servers:
            server.shutdown()
            server.server_close()
