"""The runtime that workflows use when they are given none."""

from __future__ import annotations

import asyncio
import atexit
import os
import threading

from amends.producers.execution.runtime import Runtime
from amends.tools.runner import mode

_default: Runtime | None = None
# By process id. A lock is created on first use, because gevent or eventlet may patch `threading` after this import.
_locks: dict[int, threading.Lock] = {}


def default_runtime() -> Runtime:
    """Return the process's default runtime, creating it from the environment on first use.

    Raises:
        SettingsWrong: A setting is unknown or invalid.
        ContractError: The contract override file is unreadable or invalid.
    """
    global _default
    if _default is None:
        # Imported here so that importing `amends.producers` does not load the Kafka client.
        from amends.producers.execution.kafka_ledger import runtime_from_environment

        with _locks.setdefault(os.getpid(), threading.Lock()):
            if _default is None:
                made = runtime_from_environment()
                atexit.register(made.close)
                _default = made
    return _default


async def prepare_runtime(chosen: Runtime | None) -> None:
    """Create the default runtime in a thread if it will be needed, because that reads files and may open sockets."""
    if chosen is None and _default is None and mode() != "off":
        await asyncio.to_thread(default_runtime)


def set_default_runtime(runtime: Runtime | None) -> Runtime | None:
    """Make `runtime` the default for workflows that are given none.

    Returns the previous default runtime. Neither runtime is closed.
    """
    global _default
    before, _default = _default, runtime
    return before
