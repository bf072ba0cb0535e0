"""The OpenAI Agents SDK drops the finish reason of a Chat Completion, which alone shows that an answer was cut off."""

import asyncio

import pytest

pytest.importorskip("agents")

from agents import (
    Agent,
    GuardrailFunctionOutput,
    Model,
    ModelSettings,
    OpenAIChatCompletionsModel,
    RunConfig,
    Runner,
    function_tool,
    output_guardrail,
)
from openai import AsyncOpenAI
from tests.frameworks import travel
from tests.frameworks.drivers.openai_agents import protect
from tests.frameworks.model_server import Filtered, Truncated, running_model
from tests.frameworks.trips import flight

from amends.integrations import RolledBack


@pytest.fixture
def book(backend):
    """A function that runs an agent whose model gives the responses `turns`."""

    async def run(server, is_streamed, build_model, is_guarded, config, options):
        async with AsyncOpenAI(base_url=f"{server.url}/v1", api_key="dummy") as client:
            model = build_model("scripted", client)

            @output_guardrail
            async def review(context, agent, output):
                await Runner.run(Agent(name="reviewer", model=model), output)
                return GuardrailFunctionOutput(None, tripwire_triggered=False)

            tools, guardrails = [function_tool(travel.book_flight)], [review] * is_guarded
            agent = Agent(name="travel", model=model, tools=tools, output_guardrails=guardrails, **options)
            agent = protect(agent, contracts=travel.CONTRACTS)
            if not is_streamed:
                return (await Runner.run(agent, "Book.", run_config=config)).final_output
            result = Runner.run_streamed(agent, "Book.", run_config=config)
            async for _ in result.stream_events():
                pass
            return result.final_output

    with running_model() as server:

        def ask(*turns, is_streamed=False, model=OpenAIChatCompletionsModel, is_guarded=False, config=None, **options):
            server.turns += turns
            return asyncio.run(run(server, is_streamed, model, is_guarded, config, options))

        yield ask


@pytest.mark.parametrize("is_streamed", [False, True])
@pytest.mark.parametrize(("ending", "reason"), [(Truncated, "cut off"), (Filtered, "filtered")])
def test_a_chat_completion_that_is_cut_off_fails_the_run(book, world, caplog, is_streamed, ending, reason):
    assert book(flight("Oslo"), "All booked.", is_streamed=is_streamed) == "All booked."
    with pytest.raises(RolledBack, match=reason):
        book(flight("Rome"), ending("I will now"), is_streamed=is_streamed)
    assert (world.booked(), world.cancelled()) == (["flight Oslo"], ["flight Rome"])
    assert "finish reason" not in caplog.text


def test_the_answer_of_a_guardrails_model_is_not_judged(book, world):
    book(flight("Oslo"), "All booked.", Truncated("It looks"), is_guarded=True)
    with pytest.raises(RolledBack, match="cut off"):
        book(flight("Rome"), Truncated("I will now"), "It looks fine.", is_guarded=True)
    assert world.booked() == ["flight Oslo"]


class HomeMade(Model):
    """Writes its own messages, so that no finish reason belongs to them."""

    def __init__(self, name, client):
        self.inner = OpenAIChatCompletionsModel(name, client)

    async def get_response(self, *args, **kwargs):
        response = await self.inner.get_response(*args, **kwargs)
        if (last := response.output[-1]).type == "message":
            last.content[0].text = last.content[0].text.upper()
        return response

    def stream_response(self, *args, **kwargs):
        raise NotImplementedError


def test_a_model_that_hides_its_finish_reason_is_named_once(book, caplog):
    class Silent(HomeMade):
        pass

    book("Hello.", model=Silent)
    assert "finish reason" not in caplog.text, "a run without tool calls has nothing to undo"
    for city in ("Oslo", "Rome"):
        book(flight(city), "Booked.", model=Silent)
    assert caplog.text.count("Silent did not report a finish reason") == 1


@pytest.mark.parametrize("set_on", ["agent", "run"])
def test_without_a_finish_reason_an_answer_that_uses_all_tokens_fails_the_run(book, world, set_on):
    config = RunConfig(model_settings=ModelSettings(max_tokens=3) if set_on == "run" else None)
    settings = ModelSettings(max_tokens=3 if set_on == "agent" else 100)
    book(flight("Oslo"), "All booked.", model=HomeMade, config=config, model_settings=settings)
    with pytest.raises(RolledBack, match="cut off"):
        book(flight("Rome"), Truncated("I will now"), model=HomeMade, config=config, model_settings=settings)
    assert (world.booked(), world.cancelled()) == (["flight Oslo"], ["flight Rome"])
