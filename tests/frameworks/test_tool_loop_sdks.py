"""Plain loops on the real OpenAI and Anthropic clients, judged by the bookings and by what the model's server got."""

import asyncio
import itertools
import json
import runpy
import sys
import types
from contextlib import aclosing, nullcontext
from pathlib import Path
from uuid import uuid4

import pytest
from tests.frameworks import travel
from tests.frameworks.driver import Call, selected_frameworks
from tests.frameworks.model_server import OUTAGE, Truncated, running_model
from tests.frameworks.trips import call, car, flight

from amends.integrations import RolledBack
from amends.integrations.tool_loop import protect

if "tool_loop" not in selected_frameworks():
    pytest.skip("the plain loop is not selected", allow_module_level=True)

import anthropic
import openai

MODEL = "scripted"
PARAMETERS = {
    name: {
        "type": "object",
        "properties": {only: {"type": "string"}},
        "required": [only],
        "additionalProperties": False,
    }
    for name, only in [("book_flight", "city"), ("book_car", "company")]
}


class OpenAI:
    clients = openai.OpenAI, openai.AsyncOpenAI
    path = "/v1"
    schemas = tuple({"type": "function", "function": {"name": n, "parameters": p}} for n, p in PARAMETERS.items())

    def ask(self, client, messages, streams):
        request = {"model": MODEL, "messages": messages, "tools": self.schemas}
        if not streams:
            return self.read(client.chat.completions.create(**request), messages)
        with client.chat.completions.create(**request, stream=True) as stream:
            return self.read(self.join(stream), messages)

    async def ask_async(self, client, messages, streams):
        request = {"model": MODEL, "messages": messages, "tools": self.schemas}
        if not streams:
            return self.read(await client.chat.completions.create(**request), messages)
        async with await client.chat.completions.create(**request, stream=True) as stream:
            return self.read(self.join([chunk async for chunk in stream]), messages)

    def join(self, chunks):
        state = openai.lib.streaming.chat.ChatCompletionStreamState()
        for chunk in chunks:
            state.handle_chunk(chunk)
        return state.current_completion_snapshot

    def read(self, completion, messages):
        (choice,) = completion.choices
        messages.append(choice.message.to_dict())
        calls = [(each.function.name, each.function.arguments, each.id) for each in choice.message.tool_calls or ()]
        return calls, choice.message.content if choice.finish_reason == "stop" else None

    def write(self, results):
        return [{"role": "tool", "tool_call_id": each.id, "content": each.text} for each in results]


class Anthropic:
    clients = anthropic.Anthropic, anthropic.AsyncAnthropic
    path = ""
    schemas = tuple({"name": name, "input_schema": parameters} for name, parameters in PARAMETERS.items())

    def ask(self, client, messages, streams):
        request = {"model": MODEL, "messages": messages, "tools": self.schemas, "max_tokens": 100}
        if not streams:
            return self.read(client.messages.create(**request), messages)
        with client.messages.stream(**request) as stream:
            return self.read(stream.get_final_message(), messages)

    async def ask_async(self, client, messages, streams):
        request = {"model": MODEL, "messages": messages, "tools": self.schemas, "max_tokens": 100}
        if not streams:
            return self.read(await client.messages.create(**request), messages)
        async with client.messages.stream(**request) as stream:
            return self.read(await stream.get_final_message(), messages)

    def read(self, message, messages):
        messages.append({"role": "assistant", "content": message.content})
        calls = [(block.name, block.input, block.id) for block in message.content if block.type == "tool_use"]
        return calls, message.content[0].text if message.stop_reason == "end_turn" else None

    def write(self, results):
        blocks = [
            {"type": "tool_result", "tool_use_id": r.id, "content": r.text, "is_error": r.is_error} for r in results
        ]
        return [{"role": "user", "content": blocks}]


@pytest.fixture
def model(monkeypatch):
    monkeypatch.setenv("no_proxy", "127.0.0.1")
    with running_model() as server:
        yield server


def connect(vendor, model, *, is_async):
    return vendor.clients[is_async](base_url=model.url + vendor.path, api_key="dummy", max_retries=0)


def prompt():
    return [{"role": "user", "content": "Book my trip."}]


def loop(vendor, model, streams, tools):
    messages = prompt()
    with connect(vendor, model, is_async=False) as client, tools.task() as task:
        for _ in range(4):
            calls, answer = vendor.ask(client, messages, streams)
            if not calls:
                return answer and task.finish(answer)
            messages += vendor.write(task.call_tools(calls, parallel=True))
    return None


async def loop_async(vendor, model, streams, tools):
    messages = prompt()
    async with connect(vendor, model, is_async=True) as client, tools.task() as task:
        for _ in range(4):
            calls, answer = await vendor.ask_async(client, messages, streams)
            if not calls:
                return answer and task.finish(answer)
            messages += vendor.write(await task.call_tools_async(calls, parallel=True))
    return None


@pytest.fixture(params=itertools.product(["openai", "anthropic"], ["sync", "async"], ["whole", "stream"]), ids="-".join)
def book(request, model, backend):
    """A function that runs one task, in which the model gives the responses `turns`."""
    name, mode, reading = request.param

    def run(*turns):
        model.turns = list(turns)
        vendor = OpenAI() if name == "openai" else Anthropic()
        arguments = vendor, model, reading == "stream", protect(travel.TOOLS, contracts=travel.CONTRACTS)
        return loop(*arguments) if mode == "sync" else asyncio.run(loop_async(*arguments))

    return run


def test_a_task_with_parallel_repeated_and_wrong_calls_keeps_each_booking_once(book, model, backend, world):
    first, again, tour = flight(), flight(), call("book_tour", city="Rome")
    wrong = call("book_boat", city="Rome") + call("book_car", firm="Avis") + call("book_hotel", city=["Rome"])
    assert book(first + tour + wrong, again + car("Avis"), "Booked.") == "Booked."
    backend.settle()
    assert world.booked() == world.requests() == ["car Avis", "flight Rome", "tour Rome"]
    assert json.loads(model.results[first[0].id]) == {"id": world.find("flight Rome")}
    assert model.results[again[0].id].endswith(f"The earlier result:\n{model.results[first[0].id]}")
    unknown, misnamed, mistyped = (model.results[each.id] for each in wrong)
    assert "no such tool" in unknown
    assert "company is missing; firm is not one of its parameters" in misnamed
    assert "city: Input should be a valid string" in mistyped
    assert backend.incidents() == []


def test_a_failure_is_not_recovered_by_a_call_of_the_same_response(book, model, world):
    full = car("Full")
    with pytest.raises(RolledBack, match="book_car failed"):
        book(flight(), full + car("Avis"), "Booked.")
    assert (world.booked(), world.cancelled()) == ([], ["car Avis", "flight Rome"])
    assert model.results[full[0].id] == "Error: SoldOut: no cars left"


@pytest.mark.parametrize(
    ("ending", "error"),
    [
        ([call("search", city="Rome") for _ in range(3)], RolledBack),
        ([Truncated("I have booked the")], RolledBack),
        ([OUTAGE], (openai.InternalServerError, anthropic.InternalServerError)),
    ],
    ids=["out of steps", "truncated", "outage"],
)
def test_a_task_without_a_final_answer_is_rolled_back(book, world, ending, error):
    with pytest.raises(error):
        book(flight(), *ending)
    assert (world.booked(), world.cancelled()) == ([], ["flight Rome"])


@pytest.mark.parametrize("streams", [False, True])
def test_the_model_can_correct_malformed_json(model, backend, world, streams):
    model.turns = [[Call("book_flight", '{"city": "Ro', "call_0")], flight(), "Booked."]
    assert loop(OpenAI(), model, streams, protect(travel.TOOLS, contracts=travel.CONTRACTS)) == "Booked."
    assert "not valid JSON" in model.results["call_0"]
    assert world.booked() == world.requests() == ["flight Rome"]


# The guide's examples


def load_example(name, vendor, monkeypatch):
    module = types.ModuleType("travel_tools")
    vars(module).update({key: value for key, value in vars(travel).items() if key[0] != "_"}, SCHEMAS=vendor.schemas)
    monkeypatch.setitem(sys.modules, "travel_tools", module)
    return runpy.run_path(str(Path(__file__).parent / "examples" / f"{name}_loop.py"))["answer"]


@pytest.fixture(params=["openai", "anthropic"])
def example(request, model, backend, monkeypatch):
    vendor = OpenAI() if request.param == "openai" else Anthropic()
    answer = load_example(request.param, vendor, monkeypatch)

    async def read():
        async with connect(vendor, model, is_async=True) as client:
            return "".join([text async for text in answer(client, MODEL, prompt())])

    def run(*turns):
        model.turns = list(turns)
        if request.param == "anthropic":
            return asyncio.run(read())
        with connect(vendor, model, is_async=False) as client:
            return answer(client, MODEL, prompt(), f"chat-{uuid4()}", "m1")[0]

    return run


@pytest.mark.parametrize(("example", "is_chat"), [("openai", True), ("anthropic", False)], indirect=["example"])
def test_only_the_guides_chat_keeps_an_unfinished_trip(example, is_chat, world):
    assert example(flight("Oslo") + car("Avis"), "Both are booked.") == "Both are booked."
    for city, ending in {"Kyiv": [Truncated("I")], "Rome": [flight()] * 9}.items():
        with nullcontext() if is_chat else pytest.raises(RolledBack):
            example(flight(city), *ending)
    unfinished = ["flight Kyiv", "flight Rome"]
    assert world.booked() == sorted(["car Avis", "flight Oslo", *(unfinished if is_chat else [])])
    assert world.cancelled() == ([] if is_chat else unfinished)


@pytest.mark.parametrize(("example", "is_chat"), [("openai", True), ("anthropic", False)], indirect=["example"])
def test_only_the_guides_chat_keeps_a_trip_whose_car_was_refused(example, is_chat, world):
    with nullcontext() if is_chat else pytest.raises(RolledBack):
        example(flight("Bern"), car("Full"), "Sorry.")
    assert (world.booked() if is_chat else world.cancelled()) == ["flight Bern"]


def test_the_guides_stream_flags_errors_and_is_rolled_back_if_closed_early(model, backend, world, monkeypatch):
    answer, full = load_example("anthropic", Anthropic(), monkeypatch), car("Full")
    model.turns = [flight() + full, car("Avis"), "Both are booked."]

    async def read_one_piece():
        client = connect(Anthropic(), model, is_async=True)
        async with client, aclosing(answer(client, MODEL, prompt())) as stream:
            return await anext(stream)

    assert asyncio.run(read_one_piece()) == "Both "
    backend.advance("2m")
    assert model.flagged == {full[0].id}
    assert (world.booked(), world.cancelled()) == ([], ["car Avis", "flight Rome"])
