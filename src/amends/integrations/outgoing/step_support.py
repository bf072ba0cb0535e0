"""What `steps.py` needs beyond an ordinary tool call: reads with the caller's client, and waiting for a probe.

A request's `capture` is a GET that reads the before-image with the caller's client and credentials. It takes `url`
(`{base}/...`, by default the request's own), `query`, `output` (by default `body`), `present_when` and `absent_when`.

A capture that hits a rate limit waits as the service asks, for up to a minute in all. If it fails, the request is
not sent. The caller gets the read's 400, 401, 403, 407, 414, 422 or 429, or its client's exception, and otherwise
`Rejected`. `restore` also needs a Python capture that reads the same value, because the compensator does not have the
caller's client.

If a contract has a `key_header` but is declared `idempotency: neither`, a retry under the caller's key waits for the
probe, for up to a minute beyond `settles_in`, and is sent only if the first try had no effect. With `replay_header`, it
asks the probe once without that delay, and is then sent with the same key.
"""

from __future__ import annotations

import copy
import inspect
from collections.abc import Callable, Generator, Iterator, Sequence
from contextlib import contextmanager
from contextvars import ContextVar
from datetime import UTC, datetime
from functools import lru_cache
from typing import Any

from amends.integrations._modes import Mode
from amends.integrations.outgoing.responses import Response
from amends.producers.extension.model import Effect, ScopeConfig, probe_flow
from amends.schemas.rules.retries import doubled_ms
from amends.tools.definition.handlers import Handler, Role
from amends.tools.definition.retry_after import rate_limit_ms
from amends.tools.definition.signature import inspect_callable
from amends.tools.definition.tool import Tool

PROBE_WAIT_MS = 60_000
EARLY_PROBE_WAIT_MS = 20_000
READ_WAIT_MAX_MS = 60_000
"""How long a request may be delayed in all, because the service limits the reads that amends makes for it."""

_READ_RETRIES_MAX = 4
_READ_BACKOFF_MS = 500

_capture: ContextVar[Callable[[], Any] | None] = ContextVar("amends_request_capture", default=None)


@contextmanager
def reading_with(capture: Callable[[], Any] | None) -> Iterator[None]:
    """Make `capture` the function that a tool from `with_callers_capture` reads its images with."""
    token = _capture.set(capture)
    try:
        yield
    finally:
        _capture.reset(token)


@lru_cache(maxsize=1_024)
def with_callers_capture(tool: Tool, asynchronous: bool) -> Tool:
    """Return a copy of `tool` whose capture is the one given to `reading_with`.

    A sandbox also uses the copy to compare a value before it is restored. The declared capture runs then.
    """

    def read(**arguments: Any) -> Any:
        if (capture := _capture.get()) is not None:
            return capture()
        assert tool.capture is not None
        return tool.capture.call(arguments, key="")

    async def read_async(**arguments: Any) -> Any:
        image = read(**arguments)
        return await image if inspect.isawaitable(image) else image

    _ = tool.contract  # freeze the contract with the declared capture
    copied = copy.copy(tool)
    shape = inspect_callable(read_async if asynchronous else read)
    copied.capture = Handler(tool.name, Role.CAPTURE, shape, predicts=tool.capture and tool.capture.predicts)
    return copied


def read_delay_ms(response: Response, waited_ms: Sequence[int], now: datetime) -> int | None:
    """Return how long to wait before a read that hit a rate limit is repeated, or None if it is not repeated."""
    asked = response.headers.get("retry-after")
    status = 429 if response.status == 503 and asked is not None else response.status
    delay_ms = rate_limit_ms(status, response.headers, response.body, now)
    if not delay_ms or len(waited_ms) >= _READ_RETRIES_MAX:
        return None
    if asked is None:
        delay_ms = max(delay_ms, doubled_ms(_READ_BACKOFF_MS, len(waited_ms), READ_WAIT_MAX_MS))
    return delay_ms if sum(waited_ms) + delay_ms <= READ_WAIT_MAX_MS else None


async def read_patiently(mode: Mode, get: Callable[[], Any]) -> Any:
    """Make a read, and repeat it while the service asks for a delay that fits into `READ_WAIT_MAX_MS`."""
    waited_ms: list[int] = []
    while (delay_ms := read_delay_ms(response := await mode.result(get()), waited_ms, datetime.now(UTC))) is not None:
        waited_ms.append(delay_ms)
        await mode.sleep(delay_ms / 1000)
    return response


def await_probe_flow(config: ScopeConfig, step_id: str, settle_ms: int | None) -> Generator[Effect, Any]:
    """Return the flow that has an unknown outcome probed, and waits a limited time beyond its visibility delay.

    Without `settle_ms`, the probe runs at once, and can only show that the step took effect.
    """
    within_ms = EARLY_PROBE_WAIT_MS if settle_ms is None else settle_ms + PROBE_WAIT_MS
    return probe_flow(config, step_id, within_ms, at_once=settle_ms is None)
