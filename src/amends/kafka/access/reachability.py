"""Find out quickly whether anything accepts connections at the bootstrap servers. librdkafka only keeps retrying."""

from __future__ import annotations

import socket
from concurrent.futures import ThreadPoolExecutor

CONNECT_S = 3.0
DEFAULT_PORT = 9092


def why_unreachable(bootstrap_servers: str) -> str:
    """Return each server's address and why it cannot be reached, or "" if one of them accepts a connection."""
    servers = [server.strip().rpartition("://")[2] for server in bootstrap_servers.split(",") if server.strip()]
    causes: list[str] = []
    pool = ThreadPoolExecutor(max(1, len(servers)))
    try:
        for server, cause in zip(servers, pool.map(_connect, servers), strict=True):
            if not cause:
                return ""
            causes.append(f"{server} ({cause})")
    finally:
        pool.shutdown(wait=False)
    return f"cannot reach Kafka at {', '.join(causes)}" if causes else ""


def _connect(server: str) -> str:
    host, _, port = server.rpartition(":")
    address = (host.strip("[]"), int(port)) if port.isdecimal() else (server.strip("[]"), DEFAULT_PORT)
    try:
        socket.create_connection(address, timeout=CONNECT_S).close()
    except socket.gaierror:
        return "the host name does not resolve"
    except TimeoutError:
        return f"no answer within {CONNECT_S:g} s"
    except (OSError, ValueError, OverflowError) as error:
        return (getattr(error, "strerror", "") or str(error)).lower()
    return ""
