"""Golden Redis entries: what a release's idempotency registry has stored, with its keys.

`tests.compatibility.freeze_release` writes them once per release. Each sample has the claim that was made, the outcome
that was recorded, and the hash that Redis then held.
"""

from __future__ import annotations

import asyncio
import json
from pathlib import Path
from typing import Any

import msgspec
from redis import Redis

from amends.compensators.core.idempotency_registry import ClaimGranted, ClaimRequest, Closing, State
from amends.compensators.redis.client import connect
from amends.compensators.redis.registry import RedisRegistry
from amends.local.servers.redis import start_redis
from amends.schemas.facts import UndoStatus

ATTEMPT = 3
OWNER = "an owner"
CENTURY_MS = 100 * 365 * 86_400_000
"""The lease of every claim, so that a frozen claim is still held when it is read."""

OUTCOMES = [
    ("order-1", State.DONE, Closing(ATTEMPT, UndoStatus.UNDONE, OWNER, False, "")),
    ("order-1", State.DONE, Closing(ATTEMPT, UndoStatus.UNDONE, OWNER, True, "the refund exists")),
    ("{ü}", State.DONE, Closing(ATTEMPT, UndoStatus.NOTHING_TO_UNDO, OWNER, True, "{ü} " * 30)),
    ("", State.DONE, Closing(ATTEMPT, UndoStatus.UNDONE, OWNER, False, "without a workflow id")),
    ("order-2", State.FAILED, None),
    ("order-2", State.IN_DOUBT, None),
    ("order-2", State.CLAIMED, None),
]
"""The workflow id of each undo, and how its attempt ends."""


async def collect(url: str) -> list[dict[str, Any]]:
    """Return the samples. The server at `url` must be a private one, because it is flushed."""
    client = connect(url)
    registry = RedisRegistry(client)
    samples = []
    with Redis.from_url(url, decode_responses=True) as plain:
        for number, (group, state, closing) in enumerate(OUTCOMES):
            plain.flushall()
            request = ClaimRequest(f"undo-key-{number}", ATTEMPT, OWNER, CENTURY_MS, group)
            (granted,) = await registry.claim((request,))
            assert isinstance(granted, ClaimGranted)
            if state is not State.CLAIMED:
                assert await registry.settle(request.key, ATTEMPT, granted.fence, state, closing, group)
            (key,) = plain.scan_iter()
            given = msgspec.to_builtins({"request": request, "state": state, "closing": closing})
            samples.append({**given, "key": key, "fields": plain.hgetall(key)})
    await registry.close()
    await client.aclose()
    return samples


def write(file: Path) -> None:
    server = start_redis()
    try:
        samples = asyncio.run(collect(server.url))
    finally:
        server.stop()
    file.write_text(json.dumps(samples, indent=1, ensure_ascii=False, sort_keys=True) + "\n", "utf-8")
