"""Starts a local Redis: `redis-server` from the PATH, or else Valkey, which is downloaded on first use.

The server never evicts keys, and writes every change to an append-only file.
"""

from __future__ import annotations

import os
import shutil
from functools import partial
from pathlib import Path

from amends.local.servers.data_checks import find_redis_damage
from amends.local.servers.downloads import Download, download_program
from amends.local.servers.launch import Preference, Server, launch, start_in_folder
from amends.local.servers.readiness import redis_answers

DURABLE = ("--appendonly", "yes", "--appendfsync", "everysec", "--save", "", "--maxmemory-policy", "noeviction")
# Kept data loses no write and is never truncated. It avoids the RDB format, in which Redis and Valkey differ.
KEPT = ("--appendfsync", "always", "--aof-load-truncated", "no", "--aof-use-rdb-preamble", "no")
ALTERNATIVE = "install redis-server, or use an existing server with --redis redis://HOST:PORT/0"
REMEDY = "Delete that folder and start again. No undo is lost or repeated, because Kafka holds the ledger."
VALKEY = Download("Valkey", ("valkey-server==9.1.0",), ALTERNATIVE)


class RedisServer(Server):
    """A Redis server. `kind` is "redis-server", "valkey" or "given"."""

    noun = "server"
    process_noun = "Redis process"

    @property
    def url(self) -> str:
        return self.address


def start_redis(
    given: str | None = None, *, preference: Preference = "any", data_dir: Path | None = None, port: int | None = None
) -> RedisServer:
    """Return the given Redis, or start `redis-server` from the PATH, or else Valkey, and wait until it answers.

    Args:
        preference: "embedded" allows only Valkey, which is downloaded on first use.
        data_dir: A folder for the data, which `stop` keeps.
        port: The port on 127.0.0.1. By default a free one is chosen.

    Raises:
        ServerUnavailable: The download failed, the port or folder is in use, the data is damaged, or the server did not
            start.
    """
    if given is not None:
        return RedisServer(given, "given")
    binary = find_redis_binary(preference)
    kind = "valkey" if binary.endswith("valkey-server") else "redis-server"

    def start(port: int, folder: Path) -> RedisServer:
        network = ["--bind", "127.0.0.1", "--port", str(port), "--protected-mode", "yes"]
        storage = [*DURABLE, *(() if data_dir is None else KEPT), "--dir", str(folder)]
        launch_server = partial(
            launch,
            f"Redis ({kind}) on port {port}",
            [binary, *network, *storage, "--daemonize", "no"],
            folder / "server.log",
            lambda: redis_answers("127.0.0.1", port),
            {**os.environ, "LC_ALL": "C"},  # the server refuses to start with a locale that is not installed
        )
        return RedisServer(
            f"redis://127.0.0.1:{port}/0", kind, launch_server, folder, data_is_kept=data_dir is not None
        )

    return start_in_folder("Redis", start, find_redis_damage, data_dir, port, REMEDY)


def find_redis_binary(preference: Preference = "any") -> str:
    """Return the program that `start_redis` runs, and download it if necessary. Raises ServerUnavailable."""
    if preference != "embedded" and (installed := shutil.which("redis-server")):
        return os.path.abspath(installed)
    return str(download_program(VALKEY, "bin/valkey-server"))
