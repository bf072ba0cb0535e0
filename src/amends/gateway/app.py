"""The gateway's HTTP side, as a plain ASGI application. A web framework would double the cost of a request."""

from __future__ import annotations

import asyncio
import hmac
import json
import logging
from collections.abc import Callable, Mapping
from typing import Any

from prometheus_client import CONTENT_TYPE_LATEST, generate_latest
from pydantic import ValidationError

from amends.gateway.protocol import Body, Call, End, Open, Problem, ReceiptRequest, RefusalError, RunRequest, Undo
from amends.gateway.service import Gateway
from amends.producers.callbacks.app import Receive, Scope, Send, read_body
from amends.tools.errors import AmendsError, ContractError
from amends.tools.signing.callback_tokens import UnknownToken

log = logging.getLogger("amends.gateway")

BODY_BYTES_MAX = 2_000_000
OPERATIONS: dict[str, tuple[type[Body], Callable[..., Any]]] = {
    "/v1/open": (Open, Gateway.open),
    "/v1/call": (Call, Gateway.call),
    "/v1/heartbeat": (RunRequest, Gateway.heartbeat),
    "/v1/end": (End, Gateway.end),
    "/v1/receipt": (ReceiptRequest, Gateway.receipt),
    "/v1/undo": (Undo, Gateway.undo),
}


class App:
    """Serves a gateway. The health checks and `/metrics` need no token, and show no data of any task.

    Args:
        find_outage: Returns why the ledger cannot be reached, or "". It may block.
        why_unready: Returns why this gateway should not replace an older one yet, or "". It may block.
    """

    def __init__(
        self, gateway: Gateway, find_outage: Callable[[], str] = str, why_unready: Callable[[], str] = str
    ) -> None:
        self._gateway = gateway
        self._checks = {"/healthz": find_outage, "/readyz": why_unready, "/livez": None}
        self._tokens = [token.encode() for token in gateway.settings.tokens]

    async def __call__(self, scope: Scope, receive: Receive, send: Send) -> None:
        kind = "application/json"
        if scope["path"] == "/metrics":
            status = 200
            body = generate_latest(self._gateway.registry)
            kind = CONTENT_TYPE_LATEST
        elif scope["path"] in self._checks:
            check = self._checks[scope["path"]]
            problem = await asyncio.to_thread(check) if check else ""
            status = 503 if problem else 200
            body = json.dumps({"healthy": not problem, "reason": problem}).encode()
        else:
            status, reply = await self._answer(scope, receive)
            body = json.dumps(reply.model_dump(exclude_unset=True), default=str, separators=(",", ":")).encode()
            self._gateway.requests.labels(status).inc()
        headers = [(b"content-type", kind.encode()), (b"content-length", b"%d" % len(body))]
        await send({"type": "http.response.start", "status": status, "headers": headers})
        await send({"type": "http.response.body", "body": body})

    async def _answer(self, scope: Scope, receive: Receive) -> tuple[int, Body]:
        try:
            self._authenticate(dict(scope["headers"]))
            if scope["method"] != "POST" or scope["path"] not in OPERATIONS:
                raise RefusalError(404, "not_found", f"Send a POST to one of {', '.join(OPERATIONS)}.")
            if (body := await read_body(receive, BODY_BYTES_MAX)) is None:
                raise RefusalError(413, "too_large", f"A request may have {BODY_BYTES_MAX} bytes.")
            model, operation = OPERATIONS[scope["path"]]
            # pydantic's own parser rejects half an emoji, which a tool's input or result may hold.
            return 200, await operation(self._gateway, model.model_validate(json.loads(body)))
        except RefusalError as refusal:
            return refusal.status, refusal.problem
        except ValidationError as error:  # its own text would quote the values
            faults = (f"{'.'.join(map(str, each['loc'])):.200}: {each['msg']}" for each in error.errors()[:5])
            return 400, Problem(error="invalid", message="; ".join(faults).removeprefix(": "))
        except UnknownToken:
            return 400, Problem(error="invalid", message="No gateway with this token has issued the ticket.")
        except (ContractError, TypeError, ValueError, RecursionError) as error:
            return 400, Problem(error="invalid", message=str(error)[:2_000])
        except AmendsError as error:
            return 503, Problem(error="unavailable", message=str(error), retry_safe=True)
        except Exception:
            log.exception("could not answer a request to %s", scope["path"])
            return 500, Problem(error="internal", message="The gateway has failed. Its log has the cause.")

    def _authenticate(self, headers: Mapping[bytes, bytes]) -> None:
        scheme, _, given = headers.get(b"authorization", b"").partition(b" ")
        is_known = scheme.lower() == b"bearer" and any(hmac.compare_digest(given, each) for each in self._tokens)
        if not is_known and (self._tokens or b"origin" in headers):  # any web page can send a POST to loopback
            raise RefusalError(401, "unauthorized", "Send AMENDS_GATEWAY__TOKEN as `Authorization: Bearer TOKEN`.")
