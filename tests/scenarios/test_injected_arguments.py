"""A framework's context reaches the tool, but is neither recorded nor compared."""

import asyncio
import re
from contextlib import suppress
from dataclasses import dataclass
from typing import Annotated, Any, Optional

import pytest
from agents import RunContextWrapper
from langchain_core.messages import AIMessage, HumanMessage
from langchain_core.runnables import RunnableConfig
from langchain_core.tools import InjectedToolArg, InjectedToolCallId
from langgraph.graph import START, MessagesState, StateGraph
from langgraph.prebuilt import InjectedState, ToolNode, ToolRuntime
from mcp.server.mcpserver import Context
from pydantic import SecretStr
from pydantic_ai import Agent, RunContext
from pydantic_ai.messages import ModelResponse, TextPart, ToolCallPart
from pydantic_ai.models.function import FunctionModel

from amends.integrations.agents import Adapter, Protection, ToolCall
from amends.producers import workflow
from amends.schemas.payload.codec import decode_payload
from amends.schemas.serialization.codec import encode
from amends.tools import KEY, Absent, ContractError, NotRecorded, Present, Recorded, Rejected, Step, compensable

TOKEN = "made-up-token"


@dataclass
class Deps:
    token: str = TOKEN
    tenant: str = "acme"


class OwnWrapper(RunContextWrapper):
    pass


class OwnConfig(RunnableConfig):
    pass


@dataclass
class ToolContext:
    """A user's class that only shares its name with a framework's."""

    user: str


def inputs(pipeline):
    return [decode_payload(step.input_payload) for step in pipeline.steps("w") if step.input_payload]


def ledger(pipeline):
    return b"".join(map(encode, pipeline.all_events()))


def resume(call):
    with workflow("w", on_existing="resume", lease="1d") as scope:
        call()
        scope.leave_open("1h")


def ordering(annotation=None, undo="output"):
    orders = []

    def order(item: str, ctx, *, key: str = KEY) -> str:
        orders.append(ctx)
        return item

    if annotation is not None:
        order.__annotations__["ctx"] = annotation
    tool = compensable("shop.order")(order)
    tool.undo(arguments={"what": undo}, idempotency="natural", commutes=True)(lambda what: orders.append(what))
    return tool, orders


@pytest.mark.parametrize(
    "annotation",
    [
        RunContext[Deps],
        RunContext[Deps] | None,
        Optional[Annotated[dict, InjectedState]],  # noqa: UP045
        Annotated[RunContext, "the context"],
        Annotated[str, InjectedState("user")],
        Annotated[str, InjectedToolArg],
        Annotated[str, InjectedToolCallId],
        Annotated[Any, NotRecorded],
        ToolRuntime,
        RunnableConfig,
        OwnConfig,
        OwnWrapper,
        Context,
        "RunContext[Deps]",
        "Optional[RunContext[Undefined]]",
        "Annotated[Undefined, NotRecorded] | None",
        "Annotated[Undefined, prebuilt.InjectedState('user')]",
    ],
    ids=lambda annotation: re.sub(" at 0x\\w+", "", str(annotation)),
)
def test_an_annotated_context_is_passed_on_and_a_resumed_agent_orders_once(pipeline, annotation):
    order, orders = ordering(annotation)
    resume(lambda: order("cup", TOKEN))
    resume(lambda: order("cup", "another"))
    assert orders == [TOKEN]
    assert inputs(pipeline) == [{"item": "cup"}]


@pytest.mark.parametrize("annotation", [None, Any, "Undefined", str | RunContextWrapper], ids=str)
def test_a_context_is_recognised_by_its_value(pipeline, annotation):
    order, _ = ordering(annotation)
    strands = type("ToolContext", (), {"__module__": "strands.types.tools"})
    adk = type("ToolContext", (), {"__module__": "google.adk.tools.tool_context"})
    with workflow("w"):
        for ctx in (OwnWrapper(Deps()), strands(), adk(), ToolContext("ada")):
            order("cup", ctx)
    assert inputs(pipeline) == [{"item": "cup"}] * 3 + [{"item": "cup", "ctx": {"user": "ada"}}]


def test_a_context_among_variable_arguments_is_left_out(pipeline):
    ctx = OwnWrapper(Deps())
    tool = compensable("shop.any")(lambda *args, **kwargs: len(args) + len(kwargs))
    with workflow("w"):
        assert tool(ctx, 1, ctx=ctx, item="cup") == 4
    assert inputs(pipeline) == [{"args": [1], "kwargs": {"item": "cup"}}]


def test_pydantic_ai_and_langgraph_inject_their_contexts(pipeline):
    seen = []

    @compensable("shop.first")
    def first(ctx: RunContext[Deps], item: str) -> None:
        """Order."""
        seen.append(ctx.deps.token)

    @compensable("shop.second")
    def second(
        item: str, runtime: ToolRuntime[Deps], state: Annotated[dict, InjectedState], config: RunnableConfig
    ) -> None:
        """Order."""
        seen.append(runtime.context.token)

    def model(messages, info):
        return ModelResponse([ToolCallPart("first", {"item": "cup"}) if len(messages) == 1 else TextPart("done")])

    graph = StateGraph(MessagesState, context_schema=Deps).add_node("t", ToolNode([second])).add_edge(START, "t")
    call = AIMessage("", tool_calls=[{"name": "second", "args": {"item": "pot"}, "id": "1"}])
    prompt = "." * 600_000
    with workflow("w"):
        asyncio.run(Agent(FunctionModel(model), deps_type=Deps, tools=[first]).run(prompt, deps=Deps()))
        graph.compile().invoke({"messages": [HumanMessage(prompt), call]}, context=Deps())
    assert seen == [TOKEN, TOKEN]
    assert inputs(pipeline) == [{"item": "cup"}, {"item": "pot"}]


@pytest.mark.parametrize("annotation", [None, RunContextWrapper[Deps]], ids=str)
def test_only_the_part_that_the_undo_reads_is_recorded(pipeline, annotation):
    order, orders = ordering(annotation, undo="input.ctx.context.tenant")
    with pipeline.failing(order):
        order("cup", RunContextWrapper(Deps()))
    pipeline.work(10)
    assert orders[1:] == ["acme"]
    assert TOKEN.encode() not in ledger(pipeline)


def test_an_expression_cannot_read_what_is_marked_not_recorded():
    with pytest.raises(ContractError, match="'ctx', which is marked NotRecorded"):
        ordering(Annotated[Deps, NotRecorded], undo="input.ctx.tenant")


def test_an_argument_marked_recorded_tells_calls_apart(pipeline):
    order, orders = ordering(Annotated[str, InjectedToolArg, Recorded])
    with workflow("w"):
        order.options(tool_call_id="1")("cup", "ada")
        order.options(tool_call_id="2")("cup", "bob")
    assert orders == ["ada", "bob"]


def test_a_call_that_was_recorded_with_its_injected_argument_is_not_repeated(pipeline):
    before, made_before = ordering(str)
    now, made_now = ordering(Annotated[str, InjectedToolArg])
    resume(lambda: before("cup", "ada"))
    resume(lambda: (now("cup", "ada"), now("pot", "bob")))
    assert (made_before, made_now) == (["ada"], ["bob"])


@pytest.mark.parametrize("ctx", [None, OwnWrapper(Deps())], ids=["default", "context"])
@pytest.mark.parametrize("probed", [False, True])
def test_a_call_is_never_sent_again_without_its_context(pipeline, ctx, probed):
    calls, orders = [], set()

    @compensable("shop.order")
    def order(item: str, ctx: RunContextWrapper | None = None, *, key: str = KEY) -> str:
        calls.append(ctx)
        orders.add(item)
        if len(calls) == 1:
            raise TimeoutError
        return item

    order.undo(arguments={"item": "output"}, idempotency="natural", commutes=True)(lambda item: orders.discard(item))
    if probed:

        @order.probe
        def find(step: Step):
            return Present(output="cup") if step.input["item"] in orders else Absent()

    with pipeline.failing(order):
        order("cup", ctx)
    pipeline.work(120)
    assert set(map(id, calls)) == {id(ctx)}
    stays = ctx is not None and not probed
    assert (bool(orders), len(pipeline.end()) > 1) == (stays, stays)
    assert any("cannot be re-sent without ctx" in each for each in order.tool.problems()) is not probed


def test_a_capture_and_a_preflight_receive_the_context_itself(pipeline):
    order, _ = ordering(RunContextWrapper)
    seen, context = [], RunContextWrapper(Deps())
    order.capture(lambda ctx: seen.append(ctx))
    order.preflight(lambda item, ctx: seen.append(ctx))
    with workflow("w"):
        order("cup", context)
    assert [each is context for each in seen] == [True, True]


def moving(annotation):
    cities = {"ada": "Rome"}

    @compensable("shop.move")
    def move(city: str, user: annotation) -> None:
        cities[user] = city

    move.capture(writes="input.city")(lambda user: cities[user])
    move.restore(arguments={"city": "captured"})(lambda city: cities.update(ada=city))
    return move, cities


def test_the_capture_of_a_restore_gets_an_injected_value_but_no_context(pipeline):
    move, cities = moving(Annotated[str, InjectedToolArg])
    with pipeline.failing(move):
        move("Bonn", "ada")
    pipeline.work(20)
    assert (cities, pipeline.end()) == ({"ada": "Rome"}, ["COMPENSATED"])
    with pytest.raises(ContractError, match="no 'user', because it is not recorded"):
        _ = moving(RunContext)[0].tool.contract


def test_an_injected_secret_is_still_removed_from_errors(pipeline):
    @compensable("shop.order")
    def order(token: Annotated[SecretStr, InjectedToolArg]) -> None:
        raise ValueError(f"bad token {token.get_secret_value()}")

    with suppress(ValueError), workflow("w"):
        order(SecretStr(TOKEN))
    assert b"bad token" in ledger(pipeline)
    assert TOKEN.encode() not in ledger(pipeline)


def test_a_size_error_names_the_largest_parameter(pipeline):
    order, _ = ordering()
    with workflow("w"), pytest.raises(Rejected, match=r"The largest is 'ctx', with 600002 bytes.*NotRecorded"):
        order("cup", "." * 600_000)


@pytest.mark.parametrize(
    ("annotation", "options", "recorded"),
    [
        (RunContextWrapper, {}, {}),
        (Annotated[RunContextWrapper, Recorded], {}, {"ctx": {"context": {"token": TOKEN, "tenant": "acme"}}}),
        (
            RunContextWrapper,
            {"undo": {"http": {"method": "DELETE", "url": "{base}/{input.ctx.context.tenant}"}, "credentials": "shop"}},
            {"ctx": {"context": {"tenant": "acme"}}},
        ),
    ],
)
def test_a_contract_by_name_records_only_the_declared_parts_of_a_context(pipeline, annotation, options, recorded):
    def order(ctx: annotation) -> None: ...

    contracts = [{"tools": {"order": {"effect": "compensable", **options}}}]
    with Protection(Adapter(), {"order": order}, {"contracts": contracts, "workflow_id": "w"}).run() as run:
        run.call(ToolCall("order", {}, "a", context=RunContextWrapper(Deps())), lambda _: "ordered")
        run.finish("Done.")
    assert inputs(pipeline) == [recorded]
