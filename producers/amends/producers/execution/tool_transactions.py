"""Watches the database transactions around a tool, with any client that amends knows."""

from __future__ import annotations

from collections.abc import Callable
from typing import Any

from amends.producers.deduplication.sql_transaction import BeginCall
from amends.producers.execution.driver_transactions import listen_to_drivers, watch_drivers
from amends.producers.execution.orm_transactions import listen_to_orms, watch_orms


def listen_to_databases() -> None:
    """Begin to follow sessions and drivers, before a job opens the transaction in which its tools may write."""
    listen_to_drivers()
    listen_to_orms()


def call_watching_writes(begin: BeginCall, tool: Callable[[str], Any], key: str) -> Any:
    """Run a tool, and call `begin` for each transaction that is still open after it."""
    with watch_orms(begin) as orms, watch_drivers(begin, orms):
        return tool(key)


async def await_watching_writes(begin: BeginCall, tool: Callable[[str], Any], key: str) -> Any:
    """Async version of `call_watching_writes`."""
    with watch_orms(begin) as orms, watch_drivers(begin, orms):
        return await tool(key)
