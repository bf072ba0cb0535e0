"""The idempotency registry on Redis or Valkey. Each operation is one Lua script, run with EVALSHA.

All times come from the server's clock, so compensators need no common clock. A fencing token is the server's time in
microseconds, increased if necessary to exceed the previous token. Tokens therefore keep increasing after a flush, and
an old owner cannot settle a new owner's claim.

Calls that arrive during a round trip are sent together in the next one. Sending them individually would exhaust
redis-py's connection pool at about a hundred concurrent calls. On Redis Cluster, keys that are claimed together must be
in one slot, so a workflow's keys share a hash tag.

A settlement waits up to `SETTLE_DELAY_MS` for the next claim and travels ahead of it, so a command usually costs one
round trip. Until then the entry is still claimed, which turns away only other deliveries of an attempt that has ended.

A DONE entry lasts for days. Redis packs a hash tightly only while each value has at most 64 bytes, so the outcome is a
few words. Its evidence has a field of its own, and makes the entry large if it is longer than that. Releases up to
0.8.0 stored JSON, which is still read.

An unreachable Redis is not an error: claims return `ClaimGranted(NO_FENCE)`, and the ownership check decides. The
outage is logged once and counted in a metric. Redis is then skipped for one second, after which a single call tries it
again, so that other calls do not wait for its timeouts.
"""

from __future__ import annotations

import asyncio
import json
import logging
import time
import uuid
from collections.abc import Awaitable, Callable, Sequence
from functools import lru_cache
from hashlib import sha1
from typing import Any, cast

from msgspec import Struct
from redis.asyncio import Redis
from redis.asyncio.cluster import RedisCluster
from redis.exceptions import NoScriptError, RedisClusterException, RedisError

from amends.compensators.core.idempotency_registry import (
    NO_FENCE,
    Busy,
    ClaimAnswer,
    ClaimGranted,
    ClaimRequest,
    Closing,
    Done,
    Ended,
    State,
)
from amends.compensators.redis.client import connect, connect_cluster
from amends.compensators.redis.connection import RedisWire
from amends.compensators.redis.diagnostics import safe_error_text
from amends.compensators.redis.server_check import RegistryUnusable, check_redis, text_of
from amends.schemas.facts import UndoStatus

__all__ = ["RedisRegistry", "RegistryUnusable", "connect", "connect_cluster"]

log = logging.getLogger(__name__)


TTL_MS = 8 * 86_400_000
"""Longer than a lane retains a command (seven days), so an entry cannot expire before its command does."""

SETTLE_DELAY_MS = 50
LEFT_ALONE_MS = 1_000
TRIED_TTL_MS = 1_000
_BATCH_MAX = 256
_TAG_DIGITS = 16


_CLAIM = """
-- KEYS: entries. ARGV: ttl_ms, then attempt, owner, lease_ms for each key. Stops after the first that doesn't go.
local time = redis.call('TIME')
local now_us = time[1] * 1000000 + time[2]
local answers = {}
for i, key in ipairs(KEYS) do
  local attempt, owner, lease_ms = tonumber(ARGV[3 * i - 1]), ARGV[3 * i], tonumber(ARGV[3 * i + 1])
  local entry = redis.call('HMGET', key, 'state', 'attempt', 'owner', 'fence', 'lease_ends_at_us', 'closing',
    'evidence')
  local state, held, fence = entry[1], tonumber(entry[2] or '-1'), tonumber(entry[4] or '0')
  local answer
  if state == 'DONE' then
    answer = {'done', entry[6], entry[7] or ''}
  elseif state and (held > attempt or (held == attempt and state ~= 'CLAIMED')) then
    answer = {'ended'}
  elseif state and held == attempt and entry[3] == owner then
    answer = {'go', entry[4]}
  elseif state and held == attempt and now_us < tonumber(entry[5]) then
    answer = {'busy'}
  else
    local taken = string.format('%.0f', math.max(fence + 1, now_us))
    -- The first write: behind a DEL, Redis would let a script write beyond its maxmemory.
    redis.call('HSET', key, 'state', 'CLAIMED', 'attempt', attempt, 'owner', owner, 'fence', taken,
      'lease_ends_at_us', string.format('%.0f', now_us + lease_ms * 1000), 'closing', '')
    redis.call('PEXPIRE', key, ARGV[1])
    answer = {'go', taken}
  end
  answers[i] = answer
  if answer[1] == 'busy' or answer[1] == 'ended' then break end
end
return answers
"""

_RENEW = """
-- KEYS: entry. ARGV: ttl_ms, attempt, fence, lease_ms.
local entry = redis.call('HMGET', KEYS[1], 'state', 'attempt', 'fence')
if entry[1] ~= 'CLAIMED' or entry[2] ~= ARGV[2] or entry[3] ~= ARGV[3] then return 0 end
local time = redis.call('TIME')
local ends_at_us = time[1] * 1000000 + time[2] + ARGV[4] * 1000
redis.call('HSET', KEYS[1], 'lease_ends_at_us', string.format('%.0f', ends_at_us))
redis.call('PEXPIRE', KEYS[1], ARGV[1])
return 1
"""

_SETTLE = """
-- KEYS: entry. ARGV: ttl_ms, attempt, fence, state, closing, evidence.
local entry = redis.call('HMGET', KEYS[1], 'state', 'attempt', 'fence')
if entry[1] ~= 'CLAIMED' or entry[2] ~= ARGV[2] or entry[3] ~= ARGV[3] then return 0 end
redis.call('HSET', KEYS[1], 'state', ARGV[4], 'closing', ARGV[5])
-- A DONE entry needs nothing of its claim. The ACL of an older installation may not allow HDEL.
if ARGV[4] == 'DONE' then redis.pcall('HDEL', KEYS[1], 'attempt', 'owner', 'fence', 'lease_ends_at_us') end
if ARGV[6] then redis.call('HSET', KEYS[1], 'evidence', ARGV[6]) end
redis.call('PEXPIRE', KEYS[1], ARGV[1])
return 1
"""


class _Call(Struct):
    script: str
    keys: Sequence[str]
    arguments: Sequence[str | int]
    read: Callable[[Any], Any]
    answer: asyncio.Future[Any]


class RedisRegistry:
    """An idempotency registry that is shared by many compensators. Use it from one event loop."""

    def __init__(
        self,
        client: Redis | RedisCluster,
        *,
        prefix: str = "amends",
        ttl_ms: int = TTL_MS,
        on_unreachable: Callable[[], None] = lambda: None,
        now_s: Callable[[], float] = time.monotonic,
    ) -> None:
        self._client = client
        self._wire = None if isinstance(client, RedisCluster) else RedisWire(client)
        self._prefix = prefix
        self._ttl_ms = ttl_ms
        self._on_unreachable = on_unreachable
        self._now_s = now_s
        self._waiting: list[_Call] = []
        self._sender: asyncio.Task[None] | None = None
        self._delay: asyncio.TimerHandle | None = None
        self._is_unreachable = False
        self._left_alone_until_s = 0.0

    async def claim(self, requests: tuple[ClaimRequest, ...]) -> tuple[ClaimAnswer, ...]:
        arguments: list[str | int] = [self._ttl_ms]
        for request in requests:
            arguments += (request.attempt, request.owner, request.lease_ms)
        keys = [self._key(request.key, request.group) for request in requests]
        answers = await self._run(_CLAIM, keys, arguments)
        if answers is None:
            return tuple(ClaimGranted(NO_FENCE) for _ in requests)
        return tuple(self._claim_answer(answer) for answer in answers)

    async def renew(self, key: str, attempt: int, fence: int, lease_ms: int, group: str = "") -> bool:
        if fence == NO_FENCE:
            return False
        return bool(await self._run(_RENEW, [self._key(key, group)], [self._ttl_ms, attempt, fence, lease_ms]))

    def settle(
        self, key: str, attempt: int, fence: int, state: State, closing: Closing | None, group: str = ""
    ) -> asyncio.Future[bool]:
        assert (state is State.DONE) == (closing is not None)
        assert state is not State.CLAIMED
        if fence == NO_FENCE:
            return self._completed_future(False)
        arguments: list[str | int] = [self._ttl_ms, attempt, fence, state.value, *self._encode(closing)]
        return self._begin(_SETTLE, [self._key(key, group)], arguments, bool, may_wait=not self._is_unreachable)

    def _encode(self, closing: Closing | None) -> list[str]:
        """Return the field `closing`, and `evidence` if there is any."""
        if closing is None:
            return [""]
        words = f"{closing.attempt} {closing.status.value} {int(closing.verified)} {closing.owner}"
        return [words, closing.evidence] if closing.evidence else [words]

    def _key(self, key: str, group: str) -> str:
        if not group:
            return f"{self._prefix}:undo:{{{key}}}"
        return f"{self._prefix}:undo:{{{_hash_tag(group)}}}:{key}"

    # --- sending ----------------------------------------------------------------------------------------------------

    def _run(self, script: str, keys: Sequence[str], arguments: Sequence[str | int]) -> Awaitable[Any]:
        """Run a script and return its reply, or None if Redis is unreachable."""
        return self._begin(script, keys, arguments, lambda reply: reply)

    def _begin[T](
        self,
        script: str,
        keys: Sequence[str],
        arguments: Sequence[str | int],
        read: Callable[[Any], T],
        *,
        may_wait: bool = False,
    ) -> asyncio.Future[T]:
        """Queue a script, and return a future for `read(reply)`. The reply is None if Redis is unreachable."""
        if self._now_s() < self._left_alone_until_s or (self._is_unreachable and self._is_sending()):
            self._on_unreachable()
            return self._completed_future(read(None))
        loop = asyncio.get_running_loop()
        call = _Call(script, keys, arguments, read, loop.create_future())
        self._waiting.append(call)
        if not may_wait:
            self._start_sending()
        elif self._delay is None:
            self._delay = loop.call_later(SETTLE_DELAY_MS / 1000, self._start_sending)
        return call.answer

    def _is_sending(self) -> bool:
        return self._sender is not None and not self._sender.done()

    def _start_sending(self) -> None:
        if self._delay is not None:
            self._delay.cancel()
            self._delay = None
        if self._waiting and not self._is_sending():
            self._sender = asyncio.create_task(self._send_all(), name="amends-registry")

    def _completed_future[T](self, answer: T) -> asyncio.Future[T]:
        future: asyncio.Future[T] = asyncio.get_running_loop().create_future()
        future.set_result(answer)
        return future

    async def _send_all(self) -> None:
        while self._waiting:
            calls = self._waiting[:_BATCH_MAX]
            self._waiting = self._waiting[_BATCH_MAX:]
            try:
                answers = await self._send(calls)
            except (RedisError, RedisClusterException, OSError, TimeoutError) as error:
                self._note_unreachable(error)
                calls = [*calls, *self._waiting]
                self._waiting = []
                answers = [None for _ in calls]
            except BaseException:
                for call in (*calls, *self._waiting):
                    call.answer.cancel()
                self._waiting.clear()
                raise
            for call, answer in zip(calls, answers, strict=True):
                if not call.answer.done():
                    call.answer.set_result(call.read(answer))

    async def _send(self, calls: Sequence[_Call]) -> list[Any]:
        answers = await self._pipeline(calls)
        if any(isinstance(answer, NoScriptError) for answer in answers):
            # A restarted or flushed server has lost its scripts. Re-send only the calls that did not run.
            for script in _SCRIPTS:
                await cast("Awaitable[Any]", self._client.script_load(script))
            again = [i for i, answer in enumerate(answers) if isinstance(answer, NoScriptError)]
            for i, answer in zip(again, await self._pipeline([calls[i] for i in again]), strict=True):
                answers[i] = answer
        failed = next((answer for answer in answers if isinstance(answer, Exception)), None)
        if failed is not None:
            self._note_unreachable(failed)
            if self._wire is not None:  # reconnect: after a failover, the address may lead to the new primary
                await self._wire.close(waits=False)
        elif self._is_unreachable:
            self._is_unreachable = False
            log.warning("the idempotency registry's Redis is back")
        return [None if isinstance(answer, Exception) else answer for answer in answers]

    async def _pipeline(self, calls: Sequence[_Call]) -> list[Any]:
        commands = [("EVALSHA", _DIGESTS[c.script], len(c.keys), *c.keys, *c.arguments) for c in calls]
        if self._wire is not None:
            return await self._wire.exchange(commands)
        async with self._client.pipeline(transaction=False) as pipeline:
            for command in commands:
                pipeline.execute_command(*command)
            return await pipeline.execute(raise_on_error=False)

    def _note_unreachable(self, error: Exception) -> None:
        self._on_unreachable()
        self._left_alone_until_s = self._now_s() + LEFT_ALONE_MS / 1000
        if not self._is_unreachable:
            self._is_unreachable = True
            log.warning(
                "the idempotency registry's Redis does not answer; continuing with only the ownership check: %s",
                safe_error_text(error),
            )

    def _claim_answer(self, answer: Sequence[Any]) -> ClaimAnswer:
        try:
            return _claim_answer(answer)
        except (ValueError, TypeError, KeyError, OverflowError, RecursionError) as error:
            # An unreadable entry must not block its undo forever.
            self._on_unreachable()
            log.warning("unreadable idempotency registry entry; continuing with only the ownership check: %r", error)
            return ClaimGranted(NO_FENCE)

    async def close(self) -> None:
        """Wait for pending calls and release the connection. The caller still has to close the client."""
        self._start_sending()
        if self._sender is not None:
            await asyncio.gather(self._sender, return_exceptions=True)
        if self._wire is not None:
            await self._wire.close()

    async def check(self, *, reads_settings: bool = True) -> list[str]:
        """Try each operation once, check Redis's configuration if `reads_settings` is set, and return warnings.

        Raises RegistryUnusable if Redis is configured unsafely or denies access.
        """
        return await check_redis(self._client, self._try_verbs, reads_settings=reads_settings)

    async def _try_verbs(self) -> None:
        """Run each script on a test entry that expires after a second. Redis errors propagate."""
        key = self._key(f"start-{uuid.uuid4().hex}", "start")
        owner = "start"
        for script in _SCRIPTS:
            await cast("Awaitable[Any]", self._client.script_load(script))
        ((_, fence),) = await self._run_script(_CLAIM, key, TRIED_TTL_MS, 0, owner, 0)
        await self._run_script(_RENEW, key, TRIED_TTL_MS, 0, fence, 0)
        await self._run_script(_SETTLE, key, TRIED_TTL_MS, 0, fence, State.FAILED.value, "")

    async def _run_script(self, script: str, key: str, *arguments: Any) -> Any:
        return await self._client.evalsha(_DIGESTS[script], 1, key, *arguments)


_SCRIPTS = (_CLAIM, _RENEW, _SETTLE)
# Redis identifies a script by its SHA-1. The hash has no security purpose.
_DIGESTS = {script: sha1(script.encode(), usedforsecurity=False).hexdigest() for script in _SCRIPTS}


def _claim_answer(answer: Sequence[Any]) -> ClaimAnswer:
    """Parse one answer of the claim script. Raises a parsing error if the stored entry has an unknown format."""
    match text_of(answer[0]):
        case "go":
            return ClaimGranted(int(answer[1]))
        case "busy":
            return Busy()
        case "ended":
            return Ended()
        case _:
            return Done(_closing(text_of(answer[1]), text_of(answer[2])))


@lru_cache(maxsize=1_024)
def _hash_tag(group: str) -> str:
    """Hash a workflow id, because it may be long or contain a brace, which would end the hash tag."""
    return sha1(group.encode(), usedforsecurity=False).hexdigest()[:_TAG_DIGITS]


def _closing(text: str, evidence: str) -> Closing:
    if not text.startswith("{"):
        attempt, status, verified, owner = text.split(" ", 3)
        return Closing(int(attempt), UndoStatus(status), owner, verified == "1", evidence)
    found = json.loads(text)
    return Closing(
        int(found["attempt"]), UndoStatus(found["status"]), found["owner"], found["verified"], found["evidence"]
    )
