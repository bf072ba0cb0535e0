"""Runs one trip on real servers: `python -m tests.frameworks.agent_process FRAMEWORK SCENARIO`."""

import asyncio
import sys
import uuid

from tests.frameworks.driver import load_driver
from tests.frameworks.travel import CONTRACTS
from tests.frameworks.trips import Trip, car, flight, hotel

from amends.integrations import RolledBack

SCENARIOS = {"sold-out": ("Full", "30s"), "killed": ("Fatal", "6s")}

if __name__ == "__main__":
    company, lease = SCENARIOS[sys.argv[2]]
    turns = flight(), hotel(), car(company), "Sorry."
    # A killed call is probed once its own lease has expired too.
    contracts = [*CONTRACTS, {"tools": {"book_car": {"lease": lease}}}]
    options = {"contracts": contracts, "lease": lease, "report_within": "90s"}
    trip = Trip(load_driver(sys.argv[1]), *turns, thread=uuid.uuid4().hex, **options)
    try:
        asyncio.run(trip.run())
    except RolledBack as rollback:
        print(f"rolled back: {rollback}")
