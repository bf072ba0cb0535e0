"""Watches the database transactions around a tool, with any client that amends knows."""

from __future__ import annotations

import logging
import sys
from collections.abc import Callable
from typing import Any

from amends.producers.deduplication.sql_transaction import BeginCall
from amends.producers.execution.driver_hooks import listen_to_drivers
from amends.producers.execution.driver_transactions import is_in_driver_transaction, watch_drivers
from amends.producers.execution.orm_transactions import is_in_orm_transaction, listen_to_orms, watch_orms

logger = logging.getLogger(__name__)

_UNWATCHED_DRIVERS = {"asyncmy", "mariadb", "mysql.connector.aio", "oracledb", "pymssql", "pyodbc"}
_warned: set[str] = set()


def listen_to_databases() -> None:
    """Begin to follow sessions and drivers, before a job opens the transaction in which its tools may write."""
    listen_to_drivers()
    listen_to_orms()
    _warn_of_unwatched_drivers()


def _warn_of_unwatched_drivers() -> None:
    if "django.db" in sys.modules or "sqlalchemy" in sys.modules:  # the driver is probably theirs
        return
    for name in _UNWATCHED_DRIVERS - _warned:
        if name in sys.modules:
            _warned.add(name)
            logger.warning(
                "amends cannot see the transactions of %s. If a tool writes in its caller's transaction and that is "
                "rolled back, a retry does not write the row again. Commit inside the tool, or use SQLAlchemy.",
                name,
            )


def is_in_transaction() -> bool:
    """Return whether the caller has an open transaction, in which a tool could write."""
    return is_in_orm_transaction() or is_in_driver_transaction()


def call_watching_writes(begin: BeginCall, tool: Callable[[str], Any], key: str) -> Any:
    """Run a tool, and call `begin` for each transaction that is still open after it."""
    listen_to_drivers()
    with watch_orms(begin) as orms, watch_drivers(begin, orms):
        return tool(key)


async def await_watching_writes(begin: BeginCall, tool: Callable[[str], Any], key: str) -> Any:
    """Async version of `call_watching_writes`."""
    listen_to_drivers()
    with watch_orms(begin) as orms, watch_drivers(begin, orms):
        return await tool(key)


def watch_replay(begin: BeginCall) -> None:
    """Call `begin` for each transaction around a call whose tool does not run."""
    listen_to_drivers()
    with watch_orms(begin) as orms, watch_drivers(begin, orms):
        pass
