"""The interface between `recording.py` and a driver's connection, and the loops that run a flow on it.

A flow yields actions, which are functions without arguments. With an async driver, an action may return an awaitable.
"""

from __future__ import annotations

import asyncio
import inspect
import threading
from abc import ABC, abstractmethod
from collections.abc import Callable, Generator
from contextvars import ContextVar
from dataclasses import dataclass, field
from typing import Any, ClassVar
from weakref import WeakKeyDictionary

from amends.integrations._modes import ASYNC, SYNC, Mode, complete
from amends.integrations.postgres.transactions import Transaction

Action = Callable[[], Any]
SendAfter = Callable[[list[str]], Any]
"""Sends some statements and then the caller's query, in one round trip."""
type Flow[T] = Generator[Action, Any, T]


@dataclass(slots=True)
class State:
    """What amends remembers of a connection. It must not refer to the connection.

    Attributes:
        lock: Held for a whole flow, so that no other thread or task sends a statement under this one's tag.
        is_installed: The database is known to have the schema `amends`.
        writes_in_queries: A query may have written, as through a function, so none is taken for a read any more.
        tool_writes: The writes of tools in the open transaction, oldest first. See `tool_writes`.
        last_writer: The step that has made the last of them, unless a savepoint may have taken that back.
    """

    lock: Any
    transaction: Transaction | None = None
    is_installed: bool = False
    writes_in_queries: bool = False
    tool_writes: list[Callable[[bool], None]] = field(default_factory=list)
    last_writer: str = ""


_states: WeakKeyDictionary[Any, State] = WeakKeyDictionary()
_in_flow: ContextVar[tuple[State, ...]] = ContextVar("amends_postgres_flows", default=())


class Link(ABC):
    """A connection, for the duration of one call of the driver."""

    is_async: ClassVar[bool] = False

    def __init__(self, connection: Any) -> None:
        self.connection = connection
        self.state = _states.get(connection) or _states.setdefault(
            connection, State(asyncio.Lock() if self.is_async else threading.Lock())
        )

    @property
    def is_nested(self) -> bool:
        """Whether the call comes from a flow on the same connection, and so must pass."""
        return any(each is self.state for each in _in_flow.get())

    @abstractmethod
    def in_transaction(self) -> bool:
        """Return whether the server has a transaction open, which may have failed."""

    @abstractmethod
    def is_autocommit(self) -> bool:
        """Return whether the driver would send a statement without BEGIN if no transaction is open."""

    @abstractmethod
    def execute(self, *statements: str) -> Any:
        """Send statements that return no rows."""

    @abstractmethod
    def fetch(self, query: str) -> Any:
        """Return the text of a query's one value, or None."""

    def is_pipelined(self) -> bool:
        """Return whether the caller has put the connection in pipeline mode."""
        return False

    def roll_back(self) -> Any:
        """End the transaction."""
        return self.execute("rollback")

    def settle(self) -> Any:
        """Wait for the results of all statements that have been sent, if the driver has not."""
        return None

    def hide_rows(self, error: BaseException) -> None:
        """Keep the row that a constraint violation quotes out of the ledger, in case the error fails a workflow."""
        if self.state.transaction is not None and sqlstate_of(error).startswith("23"):
            detail = getattr(error, "detail", None) or getattr(getattr(error, "diag", None), "message_detail", None)
            for writer in self.state.transaction.writers if detail else ():
                writer.handle.add_secrets([str(detail)])

    def run[T](self, flow: Flow[T]) -> T:
        """Perform the actions of a flow, and return its result."""
        with self.state.lock:
            return self.run_locked(flow)

    async def run_async[T](self, flow: Flow[T]) -> T:
        """Async version of `run`."""
        async with self.state.lock:
            return await self.run_locked_async(flow)

    def run_locked[T](self, flow: Flow[T]) -> T:
        """Like `run`, for a caller that holds the lock."""
        return complete(self._perform(SYNC, flow))

    async def run_locked_async[T](self, flow: Flow[T]) -> T:
        """Async version of `run_locked`."""
        return await self._perform(ASYNC, flow)

    async def _perform[T](self, mode: Mode, flow: Flow[T]) -> T:
        outer = _in_flow.get()
        _in_flow.set((*outer, self.state))
        try:
            action = next(flow)
            while True:
                try:
                    answer = action()
                    if mode.is_async and inspect.isawaitable(answer):
                        answer = await answer
                except BaseException as error:
                    self.hide_rows(error)
                    action = flow.throw(error)
                else:
                    action = flow.send(answer)
        except StopIteration as stop:
            result: T = stop.value
            return result
        finally:
            _in_flow.set(outer)  # a token would fail if the garbage collector closes this in another context


def sqlstate_of(error: BaseException) -> str:
    """Return the SQLSTATE of any driver's error, or "" if the server has not sent one."""
    return getattr(error, "sqlstate", None) or getattr(error, "pgcode", None) or ""
