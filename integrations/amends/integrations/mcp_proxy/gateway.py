"""What the proxy does with a tool call, on either transport: capture, record, forward, and record the outcome."""

from __future__ import annotations

import asyncio
import contextlib
import itertools
import logging
import secrets
from collections.abc import Mapping
from typing import Any, Literal, Protocol

from amends.compensators.declarative.responses import Exchange, NotSent, Reply, image_of, interpret_exchange
from amends.compensators.declarative.templating import Unfit, evaluate_or_none, fill_template, resolve_placeholders
from amends.integrations._unclassified import Unclassified
from amends.integrations.mcp_proxy import messages
from amends.integrations.mcp_proxy.messages import Message, as_object, meta_of, params_of
from amends.integrations.mcp_proxy.tool_contracts import Listing, ToolContracts
from amends.integrations.mcp_proxy.workflows import Client, Workflows
from amends.producers import RecordedStep, Runtime, recorder
from amends.schemas.contract import Contract, Effect
from amends.tools.answers import NotUndone, Unknown
from amends.tools.arguments.expressions import MISSING
from amends.tools.definition.handlers import Role
from amends.tools.errors import AmendsError, Rejected
from amends.tools.overrides.mcp_options import for_absent_resource, mcp_options_of
from amends.tools.overrides.request_spec import BODY, OK, RequestSpec

log = logging.getLogger(__name__)

OWN_REQUEST_SECONDS = 30
_PAGES_MAX = 100


class Upstream(Protocol):
    """The way to the server for one call of a client."""

    async def forward(self) -> Exchange:
        """Send the client's call unchanged. The transport keeps the response until its outcome is recorded."""
        ...

    async def ask(self, request: Message, schema: Mapping[str, Any]) -> Message:
        """Send a request of the proxy and return the response. `schema` is the input schema of its tool, if any."""
        ...


class _NoResultError(Exception):
    """The call may or may not have taken effect."""


class Gateway:
    """Records the calls to one server."""

    def __init__(
        self,
        runtime: Runtime,
        contracts: ToolContracts,
        *,
        undo_on_disconnect: bool = False,
        unclassified: Literal["record", "block", "allow"] = "record",
    ) -> None:
        self.workflows = Workflows(runtime, contracts.connection, undo_on_disconnect=undo_on_disconnect)
        self.own_id_prefix = f"amends-{secrets.token_hex(4)}-"
        self._runtime, self._contracts, self._unclassified = runtime, contracts, Unclassified.parse(unclassified)
        self._ids = itertools.count(1)
        self._listing: Listing = {}
        self._is_stale = True
        # Between a capture and its call, no other call may write. Tools do not say which resources they share.
        self._capturing = asyncio.Lock()

    def notice(self, message: Message) -> None:
        """Take note of a client's message that is not a call."""
        if message.get("method") == messages.LIST:  # the client may learn of changed tools
            self._is_stale = True

    async def call(self, client: Client, call: Message, upstream: Upstream) -> Message | None:
        """Forward and record a call. Return the proxy's own response if the call was not forwarded."""
        mode = self._runtime.settings.mode
        once = _Once(upstream)
        try:
            if mode != "off":
                await self._record(client, call, once)
        except Exception as error:
            is_known = isinstance(error, AmendsError)
            log.warning("%r was not recorded: %s", params_of(call)["name"], error, exc_info=not is_known)
            if mode == "enforce" and not once.is_used:
                why = error.message if isinstance(error, AmendsError) else f"{type(error).__name__} in the proxy."
                return messages.tool_error(call, f"amends did not make this call. {why}")
        if not once.is_used:
            await upstream.forward()
        return None

    async def report(self, client: Client, message: Message) -> Message | None:
        """End a workflow if the message reports its outcome. Return an error response if that was not possible."""
        meta = meta_of(message)
        if messages.OUTCOME not in meta:
            return None
        failed = meta[messages.OUTCOME] == messages.FAILED
        why = await self.workflows.report(client, meta.get(messages.WORKFLOW, ""), failed=failed)
        text = f"amends did not confirm the outcome {meta[messages.OUTCOME]!r}: {why}"
        return messages.error_response(message.get("id"), messages.INTERNAL_ERROR, text) if why else None

    async def _record(self, client: Client, call: Message, upstream: Upstream) -> None:
        tool, arguments, meta = params_of(call)["name"], as_object(params_of(call).get("arguments")), meta_of(call)
        if self._is_stale or tool not in self._listing:
            await self._list_tools(call, upstream)
        contract = self._contracts.resolve(tool, self._listing, arguments)
        if self._runtime.sources.speak_of(contract.tool_name):
            contract = self._runtime.sources.of_step(contract.tool_name, contract)[0]
        is_enforced = self._runtime.settings.mode == "enforce"
        if contract.effect is Effect.NONE or (
            contract.effect is Effect.UNCLASSIFIED and not self._unclassified.admit(tool, is_enforced=is_enforced)
        ):
            return
        async with (
            self.workflows.calling(client, meta.get(messages.WORKFLOW, ""), meta.get(messages.PARENT, "")) as scope,
            self._capturing if contract.captures else contextlib.nullcontext(),
        ):
            with contextlib.suppress(_NoResultError):
                await scope.bind(self._step)(contract, call, arguments, upstream)

    async def _step(self, contract: Contract, call: Message, arguments: dict[str, Any], upstream: Upstream) -> None:
        capture, before = mcp_options_of(contract).capture, MISSING
        if capture is not None:
            before = await self._read(capture, call, arguments, upstream)
            if isinstance(before, Unknown):
                raise Rejected(f"It could not be undone, because its target could not be read: {before.evidence}.")
            contract = for_absent_resource(contract) if before is None else contract
        # MCP has no id that tells a retry from a new call, so every call reaches the server.
        async with recorder.step(
            contract.tool_name, arguments, contract=contract, repeatable=True, captured=before
        ) as step:
            exchange = await upstream.forward()
            if isinstance(exchange, NotSent):
                step.refuse(exchange.why)
                return
            if not isinstance(exchange, Reply):
                raise _NoResultError(exchange.why)
            after = MISSING
            if capture is not None and (exchange.status != OK or not contract.writes):
                after = await self._read(capture, call, arguments, upstream)
            _record_reply(step, contract, arguments, exchange, before, MISSING if isinstance(after, Unknown) else after)

    async def _read(self, capture: RequestSpec, call: Message, arguments: dict[str, Any], upstream: Upstream) -> Any:
        root = {"input": arguments}
        try:
            filled = fill_template(capture.template, resolve_placeholders(capture, {}, root))
        except Unfit as unfit:
            return Unknown(str(unfit).replace("the recorded step", "the call"))
        params = {"name": filled["tool"], "arguments": filled["arguments"]}
        return image_of(capture, messages.exchange_of(await self._ask(messages.CALL, params, call, upstream)), root)

    async def _list_tools(self, call: Message, upstream: Upstream) -> None:
        """Learn the server's tools. The client need not have listed them, and may have seen only some pages."""
        listing: dict[str, Mapping[str, Any]] = {}
        params: dict[str, Any] = {}
        for _ in range(_PAGES_MAX):
            page = as_object((await self._ask(messages.LIST, params, call, upstream)).get("result"))
            if not isinstance(page.get("tools"), list):
                log.warning("the server did not list its tools, so the contracts that it gives may be unknown")
                return
            listing |= {each["name"]: each for each in page["tools"] if isinstance(as_object(each).get("name"), str)}
            if not page.get("nextCursor"):
                break
            params = {"cursor": page["nextCursor"]}
        self._listing, self._is_stale = listing, False
        self._contracts.review(listing)

    async def _ask(self, method: str, params: Mapping[str, Any], call: Message, upstream: Upstream) -> Message:
        request = messages.own_request(f"{self.own_id_prefix}{next(self._ids)}", method, params, call)
        schema = as_object(self._listing.get(params.get("name", ""), {}).get("inputSchema"))
        try:
            async with asyncio.timeout(OWN_REQUEST_SECONDS):
                return await upstream.ask(request, schema)
        except TimeoutError:
            return messages.error_response(None, messages.INTERNAL_ERROR, f"no answer in {OWN_REQUEST_SECONDS} s")


def _record_reply(
    step: RecordedStep, contract: Contract, arguments: dict[str, Any], reply: Reply, before: object, after: object
) -> None:
    options = mcp_options_of(contract)
    said = options.refusal and interpret_exchange(Role.UNDO, options.refusal, reply, {"input": arguments})
    if isinstance(said, NotUndone):
        step.refuse(said.reason)
    elif reply.status == OK:
        output = evaluate_or_none(options.output, {BODY: reply.body}) if options.output else reply.body
        step.succeed(output, written=after)
    elif after is not MISSING and after == before:
        step.refuse(f"the tool reported an error and changed nothing: {reply.error_text}")
    else:
        raise _NoResultError(f"the tool reported an error: {reply.error_text or reply.status}")


class _Once:
    """An upstream that notes whether the call was forwarded."""

    def __init__(self, upstream: Upstream) -> None:
        self._upstream, self.is_used = upstream, False

    async def forward(self) -> Exchange:
        self.is_used = True
        return await self._upstream.forward()

    async def ask(self, request: Message, schema: Mapping[str, Any]) -> Message:
        return await self._upstream.ask(request, schema)
