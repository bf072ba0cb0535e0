"""Settings, tokens and ASGI requests for tests of the callback endpoint."""

from __future__ import annotations

import json
from collections.abc import MutableMapping
from dataclasses import dataclass, field
from typing import Any

from pydantic import SecretStr

from amends.producers.callbacks.app import CallbackDoor
from amends.producers.callbacks.settings import CallbackSettings
from amends.tools.signing import standard_webhooks
from amends.tools.signing.callback_tokens import (
    CallbackToken,
    write_token,
)

TOKEN_SECRET = "a secret for tokens: old"
NEW_TOKEN_SECRET = "a secret for tokens: new"
SIGNING = "whsec_MfKQ9r8GKYqrTwjUPD8ILPZIo2LaLaSw"
NEW_SIGNING = "whsec_C2FVsBQIhrscChlQIMV+b5sSYspob7oD"
NOW_MS = 1_700_000_000_000
SETTINGS = CallbackSettings(
    token_secrets=(SecretStr(NEW_TOKEN_SECRET), SecretStr(TOKEN_SECRET)),
    signing_secrets=(SecretStr(NEW_SIGNING), SecretStr(SIGNING)),
    body_bytes_max=2_048,
)


CALL = CallbackToken("w", 0, "t", "p1", started_offset=1)
UNDO = CallbackToken("w", 0, "t", "0", started_offset=1, generation=0, owner="delivery")


@dataclass
class Post:
    """One request, as an ASGI server would hand it over."""

    body: bytes = b"{}"
    token: str = field(default_factory=lambda: write_token(CALL, TOKEN_SECRET))
    message_id: str = "msg_1"
    timestamp_s: int = NOW_MS // 1000
    secret: str = SIGNING
    method: str = "POST"
    path: str | None = None
    signature: str | None = None
    chunk_bytes: int = 100

    async def to(self, app: CallbackDoor) -> int:
        signature = self.signature
        if signature is None:
            signature = standard_webhooks.sign(self.message_id, self.timestamp_s, self.body, self.secret)
        headers = {
            "Webhook-Id": self.message_id,
            "webhook-timestamp": str(self.timestamp_s),
            "webhook-signature": signature,
        }
        chunks = [self.body[i : i + self.chunk_bytes] for i in range(0, len(self.body), self.chunk_bytes)] or [b""]
        sent: list[MutableMapping[str, Any]] = []

        async def receive() -> MutableMapping[str, Any]:
            chunk = chunks.pop(0)
            return {"type": "http.request", "body": chunk, "more_body": bool(chunks)}

        async def send(message: MutableMapping[str, Any]) -> None:
            sent.append(message)

        scope = {
            "type": "http",
            "method": self.method,
            "path": f"/callbacks/{self.token}" if self.path is None else self.path,
            "headers": [(name.encode(), value.encode()) for name, value in headers.items()],
        }
        await app(scope, receive, send)
        assert [message["type"] for message in sent] == ["http.response.start", "http.response.body"]
        return int(sent[0]["status"])


def callback_body(**fields: object) -> bytes:
    return json.dumps(fields).encode()
