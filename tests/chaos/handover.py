"""Hands a child workflow to an agent in another process.

Each agent process listens on a socket in a shared folder. The only amends data sent is the text of a `reference()`.
"""

from __future__ import annotations

import asyncio
import contextlib
import json
import os
import random
from collections.abc import AsyncIterator, Awaitable, Callable
from pathlib import Path

FOLDER = "CHAOS_SOCKETS"
CHILD = ".child"
"""A child's workflow id is its parent's id with this suffix."""


def parent_of(name: str) -> str | None:
    """Return the id of the workflow that this one is a child of."""
    return name.removesuffix(CHILD) if name.endswith(CHILD) else None


class HandoverFailed(OSError):  # noqa: N818 - named after the condition
    """No other process accepted the child, or the one that did has died, so the child's outcome is unknown here."""


@contextlib.asynccontextmanager
async def serve_handovers(name: str, run: Callable[[str, str], Awaitable[str]]) -> AsyncIterator[None]:
    """Serve handovers during the block, answering each with the result of `run(child_id, reference)`.

    On exit, stop listening and wait for the running children.
    """
    begun: set[asyncio.Task[None]] = set()

    async def answer(reader: asyncio.StreamReader, writer: asyncio.StreamWriter) -> None:
        task = asyncio.current_task()
        assert task is not None
        begun.add(task)
        try:
            asked = json.loads(await reader.readline())
            writer.write(json.dumps(await run(asked["child"], asked["reference"])).encode() + b"\n")
            await writer.drain()
        except (ConnectionError, ValueError):
            pass  # the parent's process has gone
        finally:
            writer.close()
            begun.discard(task)

    path = Path(os.environ[FOLDER]) / f"{name}.sock"
    server = await asyncio.start_unix_server(answer, path)
    try:
        yield
    finally:
        server.close()  # this also removes the socket
        await asyncio.gather(*begun)


async def hand_over(child: str, reference: str, own: str, rng: random.Random) -> str:
    """Run a child in another process, and return its outcome. Raises HandoverFailed."""
    sockets = _other_sockets(own)
    for path in rng.sample(sockets, len(sockets)):
        with contextlib.suppress(ConnectionRefusedError, FileNotFoundError):  # a killed process leaves its socket
            reader, writer = await asyncio.open_unix_connection(path)
            try:
                writer.write(json.dumps({"child": child, "reference": reference}).encode() + b"\n")
                line = await reader.readline()
            except ConnectionError as gone:
                raise HandoverFailed(child) from gone
            finally:
                writer.close()
            if not line:
                raise HandoverFailed(child)
            return str(json.loads(line))
    raise HandoverFailed(child)


def _other_sockets(own: str) -> list[Path]:
    """Return the sockets of the other processes, sorted."""
    return sorted(path for path in Path(os.environ[FOLDER]).glob("*.sock") if path.stem != own)
