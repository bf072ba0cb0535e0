"""The callback endpoint, `POST /callbacks/<token>`, where a service's webhook reports the result of a call or an undo.

This is a plain ASGI application: run it with `uvicorn --factory amends.producers.callbacks:from_environment` or any
other ASGI server. By default, requests are signed according to Standard Webhooks, and the token in the path identifies
the attempt. A service with one fixed webhook URL posts to `/callbacks` instead, and repeats the token in the body.
The signature does not cover the path, so a body that contains a token is accepted only under that token.

The endpoint answers 204 only once the event is in the ledger. A service that retries until then loses nothing, and a
repeated webhook is harmless.

    204  recorded, already recorded, no final result to record, or an event that is not about a step
    400  unreadable body
    401  invalid signature or timestamp, or a body signed for another token
    404  unknown token or path
    405  method other than POST
    413  body too large
    503  ledger unavailable; retry later
"""

from __future__ import annotations

import asyncio
import hashlib
import inspect
import json
import logging
import time
from collections import OrderedDict, UserDict
from collections.abc import Awaitable, Callable, Mapping, MutableMapping
from typing import Any, Protocol, cast

from amends.producers.callbacks.events import AnswerUnfit, CallbackAnswer, build_callback_event
from amends.producers.callbacks.settings import CallbackSettings
from amends.producers.model.effects import Acknowledged, Write
from amends.producers.model.ledger import History, HistoryGone
from amends.schemas.facts import Resolution, StepEvent, StepStatus, UndoEvent
from amends.tools.answers import Absent, NotUndone, Present, Undone
from amends.tools.arguments.expressions import MISSING
from amends.tools.errors import LedgerUnavailable
from amends.tools.signing import standard_webhooks
from amends.tools.signing.callback_tokens import PATH, CallbackToken, UnknownToken, read_token

log = logging.getLogger(__name__)

Scope = MutableMapping[str, Any]
Receive = Callable[[], Awaitable[MutableMapping[str, Any]]]
Send = Callable[[MutableMapping[str, Any]], Awaitable[None]]
Reading = Callable[[CallbackToken, bytes], CallbackAnswer]
SignatureCheck = Callable[[Mapping[str, str], bytes], bool | Awaitable[bool]]
TokenFinder = Callable[[bytes], str | None]

SEEN_MAX = 10_000
RETRY_AFTER_S = b"5"


class CallbackLedger(Protocol):
    """The ledger operations that the callback endpoint needs. `KafkaLedger` implements them."""

    async def write_async(self, event: Resolution | UndoEvent, /) -> Write: ...

    def history(self, workflow_id: str, from_offset: int, to_offset: int) -> History: ...

    def close(self) -> None: ...


class BodyUnreadable(ValueError):  # noqa: N818 - public name
    """The body of a webhook cannot be parsed."""

    __module__ = "amends.producers.callbacks"  # the ledger records exception types by this path


def read_own(token: CallbackToken, body: bytes) -> CallbackAnswer:
    """Parse a webhook in amends's own JSON format, for services whose payload you can configure.

    For a call, the body is `{"outcome": "present", "output": …, "external_resource_ids": {…}}` or `{"outcome":
    "absent"}`. For an undo, it is `{"outcome": "undone"}` or `{"outcome": "not_undone", "reason": "…", "retryable":
    true}`. The last may also include `"key_refused": true`, and the others `evidence`.

    Raises:
        BodyUnreadable: The body has none of these forms.
    """
    try:
        found = json.loads(body)
    except (ValueError, RecursionError) as error:
        raise BodyUnreadable("the body is not valid JSON") from error
    fields: Mapping[str, Any] = cast("Mapping[str, Any]", found) if isinstance(found, dict) else {}
    evidence = str(fields.get("evidence", ""))
    match fields.get("outcome"):
        case "present":
            ids = fields.get("external_resource_ids") or {}
            if not isinstance(ids, dict):
                raise BodyUnreadable("external_resource_ids must be a JSON object")
            if any(type(id) not in (str, int, type(None)) for id in cast("dict[str, object]", ids).values()):
                raise BodyUnreadable("each value in external_resource_ids must be a string or an integer")
            return Present(fields.get("output", MISSING), cast("dict[str, str]", ids), evidence)
        case "absent":
            return Absent(evidence)
        case "undone":
            return Undone(evidence)
        case "not_undone":
            reason = str(fields.get("reason", "the service gave no reason"))
            return NotUndone(reason, fields.get("retryable") is not False, fields.get("key_refused") is True)
        case _:
            raise BodyUnreadable("outcome must be one of present, absent, undone, not_undone")


class CallbackDoor:
    """The callback endpoint, as an ASGI application. Use one per process, in a single event loop.

    Args:
        ledger: The ledger to write results to. It is closed when the server shuts down.
        settings: The endpoint's secrets and limits.
        read: Converts a service's webhook body to an answer. It must raise `ValueError`, such as `BodyUnreadable`, for
            a body that it cannot parse.
        now_ms: Returns the current Unix time in milliseconds, for checking webhook timestamps.
        check_signature: Replaces the Standard Webhooks check. It gets the headers, by name in any case, and the raw
            body. The request is rejected unless it returns True. It may be a coroutine function.
        find_token: Returns the token in a body, or None if the event is not about a step. It is needed for a service
            that posts every event to one URL, `/callbacks`.
    """

    def __init__(
        self,
        ledger: CallbackLedger,
        settings: CallbackSettings,
        read: Reading = read_own,
        now_ms: Callable[[], int] = lambda: int(time.time() * 1000),
        *,
        check_signature: SignatureCheck | None = None,
        find_token: TokenFinder | None = None,
    ) -> None:
        self._check_signature = check_signature
        self._find_token = find_token
        self._ledger = ledger
        self._settings = settings
        self._read = read
        self._now_ms = now_ms
        self._token_secrets = [secret.get_secret_value() for secret in settings.token_secrets]
        self._signing_secrets = [secret.get_secret_value() for secret in settings.signing_secrets]
        self._seen: OrderedDict[tuple[str, str], None] = OrderedDict()

    async def __call__(self, scope: Scope, receive: Receive, send: Send) -> None:
        if scope["type"] == "lifespan":
            await self._lifespan(receive, send)
        elif scope["type"] == "http":
            status = await self._handle(scope, receive)
            await _respond(send, status)

    async def settle(self, token: str, answer: CallbackAnswer, by: str = "a callback") -> None:
        """Record the result of the attempt that `token` identifies, without an HTTP request.

        The event is in the ledger when this returns.

        Raises:
            UnknownToken: The token is invalid. Nothing was written.
            AnswerUnfit: The answer is for an undo and the token for a call, or vice versa. Nothing was written.
            LedgerUnavailable: The event may not have been written. It is safe to retry.
        """
        await self._settle(read_token(token, self._token_secrets), answer, by)

    # --- one request ------------------------------------------------------------------------------------------------

    async def _handle(self, scope: Scope, receive: Receive) -> int:
        path = str(scope["path"])
        if self._find_token is not None and path.endswith(PATH.rstrip("/")):
            path += "/"
        if PATH not in path:
            return 404
        if scope["method"] != "POST":
            return 405
        body = await read_body(receive, self._settings.body_bytes_max)
        if body is None:
            return 413
        try:
            message_id = await self._authenticate(_headers(scope), body)
        except standard_webhooks.SignatureWrong as error:
            log.warning("rejected a callback: %s", error)
            return 401
        text = path.rpartition(PATH)[2]
        try:
            signed = _signed_token(body) if self._find_token is None else self._find_token(body)
        except Exception as error:
            log.warning("cannot read callback %r: find_token raised %s", message_id, type(error).__name__)
            return 400
        if self._find_token is not None and not text:
            if not signed:
                return 204  # an error would make the service retry, and eventually disable the endpoint
            text = str(signed)
        if signed not in (None, text):
            log.warning("rejected callback %r: it was signed for another token", message_id)
            return 401
        if (text, message_id) in self._seen:
            return 204
        return await self._record(text, message_id, body)

    async def _authenticate(self, headers: Mapping[str, str], body: bytes) -> str:
        """Check the signature and return an id that stays the same across redeliveries. Raises SignatureWrong."""
        if self._check_signature is None:
            return standard_webhooks.verify(
                headers, body, self._signing_secrets, self._now_ms(), self._settings.tolerance_ms
            )
        try:
            verified: object = self._check_signature(headers, body)
            if inspect.isawaitable(verified):
                verified = await verified
        except Exception as error:  # only its type is logged, because its message may quote a secret
            raise standard_webhooks.SignatureWrong(f"check_signature raised {type(error).__name__}") from None
        if verified is not True:
            returned = "False" if verified is False else f"a {type(verified).__name__} instead of True"
            raise standard_webhooks.SignatureWrong(f"check_signature returned {returned}")
        return hashlib.sha256(body).hexdigest()[:32]

    async def _record(self, text: str, message_id: str, body: bytes) -> int:
        try:
            token = read_token(text, self._token_secrets)
        except UnknownToken as error:
            log.warning("rejected callback %r: %s", message_id, error)
            return 404
        try:
            answer = self._read(token, body)
            await self._settle(token, answer, f"callback {message_id}")
        except LedgerUnavailable as error:
            log.warning("could not record callback %r: %s", message_id, error)
            return 503
        except ValueError as error:  # includes AnswerUnfit and BodyUnreadable
            # Log only the type of a custom reader's error, because its message may quote the body.
            reason = str(error) if isinstance(error, AnswerUnfit | BodyUnreadable) else type(error).__name__
            log.warning("cannot read callback %r for step %s: %s", message_id, token.step_id, reason)
            return 400
        self._remember(text, message_id)
        return 204

    async def _settle(self, token: CallbackToken, answer: CallbackAnswer, by: str) -> None:
        wanted = isinstance(answer, Present) and token.started_offset >= 0
        started = await asyncio.to_thread(self._started, token) if wanted else None
        event = build_callback_event(token, answer, started, by)
        if event is None:
            return
        write = await self._ledger.write_async(event)
        if not isinstance(write, Acknowledged):
            raise LedgerUnavailable(f"Kafka did not acknowledge the callback's result for step {token.step_id}.")

    def _started(self, token: CallbackToken) -> StepEvent | None:
        """Return the step's STARTED event, or None if the ledger no longer has it. May raise `LedgerUnavailable`."""
        try:
            history = self._ledger.history(token.workflow_id, token.started_offset, token.started_offset)
        except HistoryGone:
            return None
        for _, event in history:
            if isinstance(event, StepEvent) and event.status is StepStatus.STARTED and event.step_id == token.step_id:
                return event
        return None

    def _remember(self, text: str, message_id: str) -> None:
        self._seen[text, message_id] = None
        while len(self._seen) > SEEN_MAX:
            self._seen.popitem(last=False)

    async def _lifespan(self, receive: Receive, send: Send) -> None:
        while True:
            message = await receive()
            if message["type"] == "lifespan.startup":
                await send({"type": "lifespan.startup.complete"})
            else:
                await asyncio.to_thread(self._ledger.close)
                await send({"type": "lifespan.shutdown.complete"})
                return


class _Headers(UserDict[str, str]):
    """Headers that are stored under lowercase names and found by names in any case."""

    def __getitem__(self, name: str) -> str:
        return self.data[name.lower()]

    def __contains__(self, name: object) -> bool:
        return str(name).lower() in self.data


def _headers(scope: Scope) -> Mapping[str, str]:
    """Return the headers decoded as UTF-8, as they are signed, with repeated signature headers joined."""
    lines = [(name.decode("latin-1").lower(), value.decode(errors="replace")) for name, value in scope["headers"]]
    signatures = [value for name, value in lines if name == "webhook-signature"]
    return _Headers([*lines, ("webhook-signature", " ".join(signatures))] if signatures else lines)


def _signed_token(body: bytes) -> object:
    """Return the `amends_token` field of the body, or None if there is none."""
    try:
        return json.loads(body).get("amends_token")
    except (ValueError, AttributeError, RecursionError):
        return None


async def read_body(receive: Receive, bytes_max: int) -> bytes | None:
    """Return the whole body, or None if it exceeds `bytes_max`."""
    parts: list[bytes] = []
    size = 0
    while True:
        message = await receive()
        if message["type"] == "http.disconnect":
            return b""
        part = cast("bytes", message.get("body", b""))
        size += len(part)
        if size > bytes_max:
            return None
        parts.append(part)
        if not message.get("more_body", False):
            return b"".join(parts)


async def _respond(send: Send, status: int) -> None:
    headers = [(b"content-length", b"0")]
    if status == 503:
        headers.append((b"retry-after", RETRY_AFTER_S))
    if status == 405:
        headers.append((b"allow", b"POST"))
    await send({"type": "http.response.start", "status": status, "headers": headers})
    await send({"type": "http.response.body", "body": b""})
