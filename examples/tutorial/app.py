"""A FastAPI agent that does not use amends yet. docs/tutorial.md adds it."""

import os
import signal

from fastapi import FastAPI
from travel import book_flight, book_hotel

app = FastAPI()
TOOLS = {"book_flight": book_flight, "book_hotel": book_hotel}


def ask_model(city, results):
    """Stand in for an LLM: return the next tool calls as (name, arguments, id), or none when the trip is booked."""
    if not results:
        return [("book_flight", {"city": city}, "call-1")]
    if city == "Atlantis":
        raise TimeoutError("the model did not answer")
    if city == "Pompeii":
        os.kill(os.getpid(), signal.SIGKILL)
    return [("book_hotel", {"city": city}, "call-2")] if len(results) == 1 else []


@app.post("/trips/{city}")
def plan_trip(city: str):
    results = []
    while calls := ask_model(city, results):
        results += [TOOLS[name](**arguments) for name, arguments, _ in calls]
    return f"Your trip to {city} is booked."
