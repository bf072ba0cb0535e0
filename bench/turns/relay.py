"""A relay on loopback in front of a single Kafka broker. It counts its clients' traffic, and can delay replies."""

from __future__ import annotations

import asyncio
import contextlib
import time

from tests.chaos.proxy import Loop

from amends.local.supervision.child_process import free_port

HOST = "127.0.0.1"
BUFFER_BYTES = 1 << 20


class Relay:
    """Clients use `address` as their bootstrap server. Each reply reaches them `delay_s` after the broker sent it."""

    def __init__(self, broker: str, loop: Loop) -> None:
        host, _, broker_port = broker.rpartition(":")
        port = free_port()
        self.address = f"{HOST}:{port}"
        self.delay_s = 0.0
        self.connections = self.reply_bytes = 0
        self._broker = host, int(broker_port)
        # Replies name a broker by its host and a port of four bytes. Clients would follow the real port.
        self._renaming = [host.encode() + each.to_bytes(4) for each in (int(broker_port), port)]
        loop.serve(asyncio.start_server(self._serve, HOST, port))

    async def _serve(self, requests: asyncio.StreamReader, client: asyncio.StreamWriter) -> None:
        self.connections += 1
        held: asyncio.Queue[tuple[float, bytes]] = asyncio.Queue()

        async def forward_requests() -> None:
            while data := await requests.read(BUFFER_BYTES):
                broker.write(data)
            raise EOFError

        async def hold_replies() -> None:
            while True:
                size = await replies.readexactly(4)
                reply = size + await replies.readexactly(int.from_bytes(size))
                self.reply_bytes += len(reply)
                held.put_nowait((time.monotonic() + self.delay_s, reply.replace(*self._renaming)))

        async def release_replies() -> None:
            while True:
                due, reply = await held.get()
                await asyncio.sleep(due - time.monotonic())
                if not client.is_closing():
                    client.write(reply)

        with contextlib.closing(client):
            replies, broker = await asyncio.open_connection(*self._broker, limit=BUFFER_BYTES)
            try:
                async with asyncio.TaskGroup() as group:
                    for work in (forward_requests, hold_replies, release_replies):
                        group.create_task(work())
            except* (EOFError, OSError):
                pass  # one side has closed its connection
            finally:
                broker.close()
