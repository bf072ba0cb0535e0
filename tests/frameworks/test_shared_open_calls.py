"""After Stop inside a tool, a chat goes on with a provider that rejects a call without a result."""

import asyncio

import pytest
from tests.frameworks.stopped_trips import StoppedTrip
from tests.frameworks.trips import call, flight

# A crew has no conversation, and that of a tool loop or of the gateway's client belongs to the application.
with_conversations = pytest.mark.only_for(
    "langchain", "openai_agents", "pydantic_ai", "agent_framework", "google_adk", "llama_index", "strands"
)


@with_conversations
@pytest.mark.parametrize("lands", [False, True])
@pytest.mark.parametrize("chat", ["keep", True])
def test_a_chat_goes_on_after_stop_inside_a_tool(driver, backend, world, chat, lands):
    city = "Rome" if lands else "Oslo"  # The probe has no key, and would take a later tour of Rome for the stopped one.
    trip = StoppedTrip(driver, world, call("book_tour", city=city), "Booked.", "Bye.", lands=lands, chat=chat)
    assert asyncio.run(trip.stop_and_say("Go on.", "Thanks.")) == ["Booked.", "Bye."]
    backend.advance("1h")
    assert (world.booked(), backend.incidents()) == ([f"tour {city}"], [])


@pytest.mark.only_for("pydantic_ai")
def test_captured_messages_can_be_continued(driver, backend, world):
    from pydantic_ai import capture_run_messages

    trip = StoppedTrip(driver, world, call("book_tour", city="Rome"), "Booked.", lands=True)
    with capture_run_messages() as messages:
        asyncio.run(trip.stop())
    assert "book_tour" in str(messages)
    asyncio.run(trip.agent.run("Go on.", message_history=messages))
    backend.advance("1h")
    assert world.booked() == ["tour Rome"]


@with_conversations
def test_a_call_that_has_finished_beside_the_stopped_one_is_not_repeated_unawares(framework, driver, backend, world):
    has_flight = asyncio.Event()

    async def book_flight(city: str) -> dict:
        """Book a flight."""
        has_flight.set()
        return world.book(f"flight {city}")

    trip = StoppedTrip(driver, world, flight(), "Booked.", lands=False, tools=[book_flight])
    trip.script.turns[0] = flight() + trip.script.turns[0]

    async def converse():
        await trip.stop(after=has_flight)
        await trip.run("Go on.")

    asyncio.run(converse())
    backend.advance("1h")
    is_shown = framework == "strands"  # It stores the flight's result, so its model has asked for a further one.
    assert world.booked() == ["flight Rome"] * (2 if is_shown else 1)
