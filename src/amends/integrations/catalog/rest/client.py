"""Read and write one object on the compensator's connection, in the way in which a call addressed it."""

from __future__ import annotations

import json
from http import HTTPStatus
from typing import TYPE_CHECKING, Any

from amends.integrations.catalog.rest.headers import describe_unknown, find_recorded, find_tenant_names, split_headers
from amends.integrations.catalog.rest.masks import find_masks
from amends.integrations.catalog.rest.resource import GONE, Resource
from amends.integrations.catalog.service import Json, NeedsOperatorError, NoEffectError, UnclearError, encode_form
from amends.integrations.outgoing.bodies import FORM
from amends.integrations.outgoing.redaction import Redactor
from amends.tools.http_errors import is_refusal
from amends.tools.step import Step

if TYPE_CHECKING:
    from amends.compensators.declarative.responses import Reply

_ANY_ETAG = "*"
DEMANDS_ETAG = (HTTPStatus.PRECONDITION_FAILED, HTTPStatus.PRECONDITION_REQUIRED)
_SUCCESSES = (HTTPStatus.OK, HTTPStatus.CREATED, HTTPStatus.ACCEPTED, HTTPStatus.NO_CONTENT)


class ObjectClient:
    """The requests of one handler. Its methods raise NoEffectError and NeedsOperatorError.

    Attributes:
        unknown_headers: The call's headers that are neither repeated nor known to be harmless.
        media_type: The Content-Type of the call, or "".

    Raises:
        NeedsOperatorError: The call may have addressed another tenant. A forced undo must not write there either.
    """

    def __init__(self, of: Resource, step: Step, address: Json) -> None:
        self._of = of
        self._address = address
        self._headers, self.unknown_headers = split_headers(of, find_recorded(of, step))
        self.media_type = self._headers.pop("content-type", "")
        # The call's own ETag is out of date, so a write sends that of the latest read instead.
        self._was_conditional = self._headers.pop("if-match", _ANY_ETAG) != _ANY_ETAG
        self._etag = ""
        self._sent_masks = find_masks(step.input.get("body"))
        unknown_query = of.list_unknown_query(step.input["query"])
        if names := find_tenant_names([*self.unknown_headers, *unknown_query]):
            raise NeedsOperatorError(describe_unknown(names))

    def read(self) -> Json | None:
        """Return the body that holds the object, or None if it is not found."""
        target = self._of.locate(self._of.item, self._address)
        try:
            reply = self.get(target)
        except NoEffectError as error:
            if error.status not in GONE:
                raise
            return None
        if not self._of.is_object(reply.body):
            raise NeedsOperatorError(
                f"the answer to GET {target} has no field {self._of.id_field!r}. Name the last parameter of `item` "
                "after the id's field, and set `envelope` if the service wraps its objects"
            )
        self._etag = reply.etag
        return dict(reply.body)

    def explain(self, failure: str) -> str:
        """Return a failure's message, with advice if the connection's URL is its likely cause."""
        from amends.compensators.execution.request_handler import find_own_connection  # agents import this module too

        connection = find_own_connection()
        advice = connection and self._of.describe_repeated_path(connection.url)
        return f"{failure}. {advice}" if advice else failure

    def get(self, target: str) -> Reply:
        """Return a response with a JSON body, which no cache has supplied."""
        try:
            reply = self._send("GET", target, {"cache-control": "no-cache"}, None)
        except UnclearError as error:  # a read changes nothing, however it ends
            raise NoEffectError(str(error)) from None
        if reply.is_unread or reply.status == HTTPStatus.ACCEPTED:
            raise NoEffectError(f"GET {target.partition('?')[0]} got status {reply.status} without a JSON result")
        return reply

    def write(self, method: str, body: Any = None) -> Reply:
        """Write the object, unless the service can tell that it has changed since `read`. Raises UnclearError too."""
        if find_masks(body) - self._sent_masks:
            raise NeedsOperatorError("the undo was not sent, because it would write a masked value over the real one")
        headers = self._of.build_precondition(self._etag, is_demanded=self._was_conditional)
        data = None
        if body is not None:
            headers["content-type"], data = self._encode(body)
        target = self._of.locate(self._of.item, self._address)
        try:
            return self._send(method, target, headers, data)
        except NoEffectError as error:
            demanded = headers | self._of.build_precondition(self._etag, is_demanded=True)
            if error.status not in DEMANDS_ETAG or demanded == headers:
                raise
        return self._send(method, target, demanded, data)

    def _encode(self, body: Any) -> tuple[str, bytes]:
        # Services disagree on how a form spells null, an array or an object, so those go as JSON.
        is_flat = isinstance(body, dict) and all(isinstance(value, str | int | float) for value in body.values())
        if self.media_type.startswith(FORM) and is_flat:
            return self.media_type, encode_form(body).encode()
        media_type = self.media_type if "json" in self.media_type else "application/json; charset=utf-8"
        return media_type, json.dumps(body).encode()

    def _quote(self, body: Any) -> str:
        """Return the service's reason for a refusal, without secrets."""
        from amends.compensators.execution.request_handler import own_credentials  # agents import this module too

        tokens = [each.rpartition(" ")[2] for each in own_credentials()]
        reason = Redactor(self._of.redact, (), tokens).redact(body)
        return f". The service said: {json.dumps(reason, default=lambda _: '(secret)'):.300}" if body else ""

    def _send(self, method: str, target: str, headers: dict[str, str], data: bytes | None) -> Reply:
        """Judge a response by its status, because many frameworks send their errors as HTML or text."""
        reply = self._of.service.exchange(method, target, self._headers | headers, data)
        status = int(reply.status)
        message = f"{method} {target.partition('?')[0]} got status {status}"
        if status == HTTPStatus.PRECONDITION_FAILED:
            message += ". If the service's ETags never match, add If-Match to the resource's `ignore`"
        if is_refusal(status):
            raise NoEffectError(self.explain(message) + self._quote(reply.body), status)
        if status not in _SUCCESSES:
            raise UnclearError(message, status)
        if reply.is_page:  # a proxy's login page can have status 200 too
            raise UnclearError(self.explain(f"{message} with a body that is not JSON"))
        return reply
