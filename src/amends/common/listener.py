"""The listening socket of the console and of the gateway."""

from __future__ import annotations

import socket

from amends.common.errors import SettingsWrong


def listen(host: str, port: int) -> socket.socket:
    """Listen on one address of `host`, preferring IPv4. `::` listens on all addresses of both families."""
    try:
        if host.strip("[]") == "::" and not socket.has_dualstack_ipv6():
            host = "0.0.0.0"  # noqa: S104 - all addresses were asked for, and this machine has no IPv6
        family, *_, address = min(socket.getaddrinfo(host.strip("[]"), port, type=socket.SOCK_STREAM))
        listener = socket.create_server(address, family=family, backlog=2_048, dualstack_ipv6=address[0] == "::")
    except (OSError, UnicodeError) as error:
        reason = str(getattr(error, "strerror", None) or error).partition(" (while")[0]
        raise SettingsWrong(
            f"cannot listen on {host}:{port} ({reason}): choose another address with --host or --port"
        ) from None
    # Connections inherit this. Without it, each response on a kept-alive connection is delayed by 40 ms.
    listener.setsockopt(socket.IPPROTO_TCP, socket.TCP_NODELAY, 1)
    return listener
