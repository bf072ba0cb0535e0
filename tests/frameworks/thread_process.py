"""Runs one task of a thread on real servers: `python -m tests.frameworks.thread_process FRAMEWORK THREAD SCENARIO`."""

import asyncio
import os
import signal
import sys
from contextlib import suppress

from tests.frameworks.driver import load_driver
from tests.frameworks.trips import Trip, call, flight, hotel


async def main(framework, thread, scenario):
    task = asyncio.current_task()

    async def search(city: str) -> str:
        """Describe a city."""
        if scenario == "killed":
            os.kill(os.getpid(), signal.SIGKILL)
        task.cancel()
        await asyncio.sleep(60)
        return "sunny"

    plan = call("write_itinerary", text="Rome")
    turns = (plan, hotel(), "Planned.") if scenario == "resent" else (flight(), plan, call("search", city="Rome"))
    options = {"lease": "8s" if scenario == "killed" else "1h", "report_within": "90s"}
    with suppress(asyncio.CancelledError):
        await Trip(load_driver(framework), *turns, tools=[search], thread=thread, **options).run()


if __name__ == "__main__":
    asyncio.run(main(*sys.argv[1:]))
