"""A persistent Redis connection that sends batches of commands with little overhead.

For each pipeline, redis-py checks a connection out of its pool, creates a task and a timer for the write, and sets a
timer per reply. That costs more than the work in Redis. This module keeps its connection, sends a batch in one write
and uses one timer for all of it. redis-py still establishes the connection (TLS, Unix sockets, authentication).
"""

from __future__ import annotations

import asyncio
from collections.abc import Callable, Sequence
from contextlib import suppress
from typing import Any, cast

import hiredis
from redis.asyncio import Redis
from redis.exceptions import ConnectionError as Disconnected
from redis.exceptions import ResponseError
from redis.exceptions import TimeoutError as TooLate

Command = tuple[str | int, ...]

_packed = cast("Callable[[Command], bytes]", hiredis.pack_command)  # hiredis's type stub allows only a 1-tuple

_TRIES = 2
"""The server may have closed an idle connection, which becomes apparent only when it is used."""


class RedisWire:
    """One Redis connection, for one task at a time. Close it when done. Closing it leaves the Redis client open."""

    def __init__(self, client: Redis) -> None:
        self._pool: Any = client.connection_pool
        self._connection: Any = None
        self._within_s: float | None = None

    async def exchange(self, commands: Sequence[Command]) -> list[Any]:
        """Send commands and return their replies in order. An error reply is returned as a ResponseError.

        The batch is retried once after a disconnect or timeout, so a command may run twice.

        Raises:
            RedisError, OSError, TimeoutError: Redis is unreachable.
        """
        packed = b"".join([_packed(command) for command in commands])
        for left in reversed(range(_TRIES)):
            try:
                return await self._exchange(packed, len(commands))
            except (Disconnected, TooLate, OSError, TimeoutError):
                if not left:
                    raise
        raise AssertionError("unreachable: the last try returns or raises")

    async def _exchange(self, packed: bytes, count: int) -> list[Any]:
        connection = self._connection or await self._open_connection()
        try:
            async with asyncio.timeout(self._within_s):
                await connection.send_packed_command([packed], check_health=False)
                return [await _answer(connection) for _ in range(count)]
        except BaseException:  # late replies must not be mistaken for those of the next batch
            await self.close(waits=False)
            raise

    async def _open_connection(self) -> Any:
        connection: Any = await self._pool.get_connection()
        # One timeout for the whole exchange replaces the client's timeout per read and write.
        self._within_s, connection.socket_timeout = connection.socket_timeout, None
        self._connection = connection
        return connection

    async def close(self, *, waits: bool = True) -> None:
        """Disconnect and return the connection to the pool. Safe to call twice.

        Args:
            waits: Whether to wait, within the connect timeout, until the socket is closed. With TLS that needs an
                answer from Redis, so the socket stays open if the event loop ends first.
        """
        connection, self._connection = self._connection, None
        if connection is not None:
            connection.socket_timeout = self._within_s
            with suppress(TooLate):
                await connection.disconnect(nowait=not waits)
            await self._pool.release(connection)


async def _answer(connection: Any) -> Any:
    try:
        return await connection.read_response()
    except ResponseError as refused:
        return refused
