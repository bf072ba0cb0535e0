"""What the proxy does with a tool call, on either transport: capture, record, forward, and record the outcome.

Steps are undone one at a time, in reverse order. Every call reaches the server, because MCP has no id that marks a
retry. A call that cannot be recorded is not made, and the model receives the reason as a tool error.

A call counts as having had no effect if the server rejected its name or arguments, or asked for more input. After any
other error or a cancellation its outcome is unknown, unless `refused_when` or an unchanged capture says otherwise. If
the workflow succeeds, such a call is abandoned. The outcome is also unknown if the server runs the call as a task, or
sends its result on a resumed stream.

If the contract has a capture, the proxy runs it before the call, and does not make the call if that fails. The
compensator runs it again, and undoes the call only if the value is still what the call wrote. Otherwise it keeps the
newer value and opens an incident. The comparison is not a lock. One proxy runs calls that have a capture one at a time.
"""

from __future__ import annotations

import asyncio
import contextlib
import itertools
import logging
import secrets
from collections.abc import Mapping
from dataclasses import replace
from typing import Any, Literal, Protocol

from amends.compensators.declarative.responses import Exchange, NotSent, Reply, image_of, interpret_exchange
from amends.compensators.declarative.templating import Unfit, evaluate_or_none, fill_template, resolve_placeholders
from amends.integrations._unclassified import Unclassified
from amends.integrations.agents.call.mcp import handshake
from amends.integrations.agents.call.mcp.handshake import Plan, Report, Status
from amends.integrations.agents.errors import NotRun
from amends.integrations.agents.tools.toolbox import declares_effects
from amends.integrations.mcp_proxy import messages
from amends.integrations.mcp_proxy.messages import Message, as_object, meta_of, params_of
from amends.integrations.mcp_proxy.sql_tool import SqlCall
from amends.integrations.mcp_proxy.tool_contracts import Listing, ToolContracts
from amends.integrations.mcp_proxy.workflows import Client, Workflows
from amends.integrations.propagation.settings import ServiceSettings
from amends.integrations.propagation.tickets import InvalidTicketError
from amends.producers import Runtime, recorder
from amends.producers.extension import clock
from amends.schemas.attributes.contracts import DECLARED
from amends.schemas.contract import Contract, Effect
from amends.tools.answers import NotUndone, Unknown
from amends.tools.arguments.error_results import Source, find_text, reported_error
from amends.tools.arguments.expressions import MISSING
from amends.tools.definition.agent_rules import AgentRules, find_refusal
from amends.tools.definition.handlers import Role
from amends.tools.errors import AmendsError, Rejected
from amends.tools.overrides.mcp_options import for_absent_resource, mcp_options_of
from amends.tools.overrides.request_spec import BODY, OK, RequestSpec

log = logging.getLogger(__name__)

OWN_REQUEST_SECONDS = 30
_PAGES_MAX = 100


class Upstream(Protocol):
    """The way to the server for one call of a client."""

    @property
    def answer(self) -> Message | None:
        """The server's response to the call, once `forward` has received it."""
        ...

    def rewrite(self, body: bytes) -> None:
        """Replace the call that `forward` will send."""
        ...

    async def forward(self) -> Exchange:
        """Send the client's call. The transport keeps the response until its outcome is recorded."""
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
        services: ServiceSettings | None = None,
    ) -> None:
        self._services = services or ServiceSettings()
        self.workflows = Workflows(runtime, contracts.connection, undo_on_disconnect=undo_on_disconnect)
        self.own_id_prefix = f"amends-{secrets.token_hex(4)}-"
        self._runtime = runtime
        self._contracts = contracts
        self._unclassified = Unclassified.parse(unclassified)
        self._ids = itertools.count(1)
        self._listing: Listing = {}
        self._is_stale = True
        # Between a capture and its call, no other call may write. Tools do not say which resources they share.
        # SQL calls also take turns, so that they commit in the order of their steps.
        self._capturing = asyncio.Lock()
        self._sql_features: dict[str, bool] = {}

    def notice(self, message: Message) -> None:
        """Take note of a client's message that is not a call."""
        if message.get("method") == messages.LIST:  # the client may learn of changed tools
            self._is_stale = True

    async def call(self, client: Client, call: Message, upstream: Upstream) -> Message | None:
        """Forward and record a call. Return the proxy's own response, if it has one in place of the server's."""
        mode = self._runtime.settings.mode
        once = _Once(upstream)
        if mode == "enforce" and handshake.TICKET in meta_of(call):
            return await self._serve_agent(call, once)
        if mode == "enforce" and handshake.ASK in meta_of(call):
            return await self._plan(call, upstream)
        try:
            if mode != "off":
                await self._record(client, call, once)
        except Exception as error:
            why = _explain(call, error)
            if mode == "enforce" and not once.is_used:
                return messages.tool_error(call, why)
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
        contract = await self._resolve(call, upstream)
        meta = meta_of(call)
        if contract.effect is Effect.NONE or not self._admit(contract, call):
            return
        async with (
            self.workflows.calling(client, meta.get(messages.WORKFLOW, ""), meta.get(messages.PARENT, "")) as scope,
            self._take_turn(contract, call),
        ):
            with contextlib.suppress(_NoResultError, NotRun):
                await scope.bind(self._step)(contract, call, upstream)

    async def _step(self, contract: Contract, call: Message, upstream: Upstream) -> None:
        if (sql := self._find_sql(call, upstream)) is not None:
            plan = await sql.plan(contract)
        else:
            plan = Plan(*await self._capture(contract, call, upstream))
        contract = plan.contract or contract
        before = plan.captured
        recorded = plan.step_input or _arguments_of(call)
        # MCP has no id that tells a retry from a new call, so every call reaches the server.
        async with recorder.step(
            contract.tool_name, recorded, contract=contract, repeatable=True, captured=before
        ) as step:
            report = await (sql.run(recorded["tag"]) if sql else self._forward(contract, call, before, upstream))
            if report.status is Status.UNKNOWN:
                raise _NoResultError(report.why)
            if report.status is Status.INVALID and sql:
                raise NotRun(report.why)
            if report.status is Status.SUCCEEDED:
                step.succeed(report.output, written=report.written)
            else:
                step.refuse(report.why)

    # --- calls that an agent records in its own workflow, as `handshake` describes ----------------------------------

    async def _plan(self, call: Message, upstream: Upstream) -> Message:
        contract = None
        undoes = self.workflows.undo_on_disconnect
        sql = self._find_sql(call, upstream)
        try:
            contract = await self._resolve(call, upstream)
            if self._admit(contract, call):
                async with self._take_turn(contract, call):
                    plan = await sql.plan(contract) if sql else Plan(*await self._capture(contract, call, upstream))
            else:
                plan = Plan(None)
        except Exception as error:
            if contract is None:  # its entry is wrong, and its rejection must fail the agent's run
                name = self._contracts.name_of(params_of(call)["name"])
                contract = Contract(name, Effect.UNCLASSIFIED, attributes={DECLARED: Effect.COMPENSABLE.value})
            plan = Plan(
                replace(contract, captures=False), rejection=_explain(call, error), step_input={} if sql else None
            )
        plan = replace(plan, undoes_on_disconnect=undoes and getattr(contract, "effect", None) is not Effect.NONE)
        data = handshake.write_plan(plan, meta_of(call)[handshake.ASK], self._services, clock.wall_ms())
        return messages.error_response(call["id"], handshake.PLANNED, "amends has not made this call yet.", data)

    async def _serve_agent(self, call: Message, upstream: _Once) -> Message | None:
        tool = params_of(call)["name"]
        ticket = meta_of(call)[handshake.TICKET]
        try:
            expected = handshake.read_call_ticket(ticket, tool, self._services.secrets, clock.wall_ms())
            contract = await self._resolve(call, upstream)
            self._admit(contract, call)
            async with self._take_turn(contract, call):
                if expected == handshake.UNRECORDED:
                    await upstream.forward()
                    return None
                contract, before = await self._capture(contract, call, upstream)
                if (sql := self._find_sql(call, upstream)) is not None:
                    report = await sql.run(expected)
                elif handshake.image_digest(before) == expected:
                    report = await self._forward(contract, call, before, upstream)
                else:
                    report = Report(Status.STALE, "its target changed before the call was sent")
        except Exception as error:
            report = Report(Status.UNKNOWN if upstream.is_used else Status.REFUSED, _explain(call, error))
        if not upstream.is_used:
            data = {handshake.REPORT: report.to_json()}
            return messages.error_response(call["id"], handshake.NOT_FORWARDED, report.why, data)
        return upstream.answer and messages.with_note(upstream.answer, handshake.REPORT, report.to_json())

    # --- the parts of a call ----------------------------------------------------------------------------------------

    async def _resolve(self, call: Message, upstream: Upstream) -> Contract:
        tool = params_of(call)["name"]
        if self._is_stale or tool not in self._listing:
            await self._list_tools(call, upstream)
        contract = self._contracts.resolve(tool, self._listing, _arguments_of(call))
        if self._runtime.sources.speak_of(contract.tool_name):
            contract = self._runtime.sources.of_step(contract.tool_name, contract)[0]
        return contract

    def _admit(self, contract: Contract, call: Message) -> bool:
        """Return False for a call that the option `unclassified` allows without a record. Raises Rejected."""
        is_enforced = self._runtime.settings.mode == "enforce"
        is_declared = contract.effect is not Effect.UNCLASSIFIED
        return is_declared or self._unclassified.admit(params_of(call)["name"], is_enforced=is_enforced)

    def _take_turn(self, contract: Contract, call: Message) -> contextlib.AbstractAsyncContextManager[None]:
        is_sql = params_of(call)["name"] in self._contracts.sql_arguments
        return self._capturing if contract.captures or is_sql else contextlib.nullcontext()

    def _find_sql(self, call: Message, upstream: Upstream) -> SqlCall | None:
        if (tool := params_of(call)["name"]) not in self._contracts.sql_arguments:
            return None

        async def ask(arguments: Mapping[str, Any]) -> Message:
            return await self._ask(messages.CALL, {"name": tool, "arguments": arguments}, call, upstream)

        async def forward(arguments: Mapping[str, Any]) -> Exchange:
            changed = {**call, "params": {**params_of(call), "arguments": arguments}}
            upstream.rewrite(messages.for_server(changed, messages.encode_message(changed) + b"\n"))
            return await upstream.forward()

        return SqlCall(_arguments_of(call), self._contracts.sql_arguments[tool], ask, forward, self._sql_features)

    async def _capture(self, contract: Contract, call: Message, upstream: Upstream) -> tuple[Contract, Any]:
        """Return the contract for the target as it is now, and the before-image. Raises Rejected."""
        if (capture := mcp_options_of(contract).capture) is None:
            return contract, MISSING
        before = await self._read(capture, call, upstream)
        if isinstance(before, Unknown):
            raise Rejected(f"It could not be undone, because its target could not be read: {before.evidence}.")
        return for_absent_resource(contract) if before is None else contract, before

    async def _forward(self, contract: Contract, call: Message, before: object, upstream: Upstream) -> Report:
        rules = self._contracts.rules_of(params_of(call)["name"])
        exchange = await upstream.forward()
        if isinstance(exchange, NotSent):
            return Report(Status.REFUSED if upstream.answer is None else Status.INVALID, exchange.why)
        if not isinstance(exchange, Reply):
            return Report(Status.UNKNOWN, exchange.why)
        if (refusal := find_refusal(exchange.body, contract, rules)) is not None:
            return Report(Status.REFUSED, f"the tool's answer matches {refusal}")
        error = _find_error(contract, exchange, rules)
        capture = mcp_options_of(contract).capture
        after = MISSING
        if capture is not None and (error or not contract.writes):
            after = await self._read(capture, call, upstream)
        after = MISSING if isinstance(after, Unknown) else after
        return _judge(contract, _arguments_of(call), replace(exchange, error_text=error), before, after)

    async def _read(self, capture: RequestSpec, call: Message, upstream: Upstream) -> Any:
        root = {"input": _arguments_of(call)}
        try:
            filled = fill_template(capture.template, resolve_placeholders(capture, {}, root, "the call"))
        except Unfit as unfit:
            return Unknown(str(unfit))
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
        self._listing = listing
        self._is_stale = False
        self._contracts.review(listing)

    async def _ask(self, method: str, params: Mapping[str, Any], call: Message, upstream: Upstream) -> Message:
        request = messages.own_request(f"{self.own_id_prefix}{next(self._ids)}", method, params, call)
        schema = as_object(self._listing.get(params.get("name", ""), {}).get("inputSchema"))
        try:
            async with asyncio.timeout(OWN_REQUEST_SECONDS):
                return await upstream.ask(request, schema)
        except TimeoutError:
            return messages.error_response(None, messages.INTERNAL_ERROR, f"no answer in {OWN_REQUEST_SECONDS} s")


def _arguments_of(call: Message) -> dict[str, Any]:
    return as_object(params_of(call).get("arguments"))


def _explain(call: Message, error: Exception) -> str:
    """Log why a call was not recorded, and return the reason for the model."""
    if isinstance(error, InvalidTicketError):
        error = Rejected(f"Its {handshake.TICKET} was not accepted, because {error}.")
    is_known = isinstance(error, AmendsError)
    log.warning("%r was not recorded: %s", params_of(call)["name"], error, exc_info=None if is_known else error)
    why = error.message if isinstance(error, AmendsError) else f"{type(error).__name__} in the proxy."
    return f"amends did not make this call. {why}"


def _find_error(contract: Contract, reply: Reply, rules: AgentRules) -> str:
    """Return the error that a reply reports, by the rules for an agent's own tools, or ""."""
    if reply.status != OK:
        return reply.error_text or str(reply.status)
    if not declares_effects(contract):  # the result may be what it has read
        return ""
    if rules.is_error(find_text(reply.body) or ""):
        return handshake.WORDED if rules.is_guess(reply.body) else "its text says so"
    is_wrapped = as_object(reply.body).keys() == {"result"}  # as by a Python server, if the return type is a union
    return reported_error(reply.body["result"] if is_wrapped else reply.body, Source.AGENT_RESULT) or ""


def _judge(contract: Contract, arguments: dict[str, Any], reply: Reply, before: object, after: object) -> Report:
    options = mcp_options_of(contract)
    refusal = options.refusal and interpret_exchange(Role.UNDO, options.refusal, reply, {"input": arguments})
    if isinstance(refusal, NotUndone):
        return Report(Status.REFUSED, refusal.reason)
    if not reply.error_text:
        output = evaluate_or_none(options.output, {BODY: reply.body}) if options.output else reply.body
        return Report(Status.SUCCEEDED, output=output, written=after)
    if after is not MISSING and after == before:
        return Report(Status.REFUSED, f"the tool reported an error and changed nothing: {reply.error_text}")
    return Report(Status.UNKNOWN, f"the tool reported an error: {reply.error_text}")


class _Once:
    """An upstream that notes whether the call was forwarded."""

    def __init__(self, upstream: Upstream) -> None:
        self._upstream = upstream
        self.is_used = False

    @property
    def answer(self) -> Message | None:
        return self._upstream.answer

    def rewrite(self, body: bytes) -> None:
        self._upstream.rewrite(body)

    async def forward(self) -> Exchange:
        self.is_used = True
        return await self._upstream.forward()

    async def ask(self, request: Message, schema: Mapping[str, Any]) -> Message:
        return await self._upstream.ask(request, schema)
