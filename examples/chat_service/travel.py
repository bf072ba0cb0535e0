"""The agent's tools and their undos. The service and the compensator both import this module.

A SQLite file stands in for the airline, the car hire firms and the bank. It records every request that it carries out.
"""

from __future__ import annotations

import os
import sqlite3
from contextlib import closing
from pathlib import Path

from amends.tools import compensable, irreversible


class SoldOutError(Exception):
    """The service has booked nothing."""


def connect() -> sqlite3.Connection:
    database = sqlite3.connect(Path(os.environ["TRAVEL_FOLDER"]) / "records.sqlite", isolation_level=None, timeout=30)
    database.execute("CREATE TABLE IF NOT EXISTS records (action TEXT, what TEXT)")
    return database


def record(action: str, what: str) -> str:
    with closing(connect()) as database:
        database.execute("INSERT INTO records VALUES (?, ?)", (action, what))
    return what


def read_records() -> list[str]:
    with closing(connect()) as database:
        return [" ".join(row) for row in database.execute("SELECT action, what FROM records ORDER BY rowid")]


@compensable("travel.book_flight")
def book_flight(city: str) -> str:
    """Book a flight to a city."""
    return record("booked", f"flight to {city}")


@compensable("travel.book_car", refused_by=(SoldOutError,))
def book_car(city: str) -> str:
    """Book a rental car in a city."""
    raise SoldOutError(f"no cars are left in {city}")


@compensable("travel.book_taxi")
def book_taxi(city: str) -> str:
    """Book a taxi in a city."""
    return record("booked", f"taxi in {city}")


@irreversible("travel.pay", approval="1h")
def pay(city: str) -> str:
    """Pay for the trip to a city."""
    return record("paid", f"trip to {city}")


@book_flight.undo(arguments={"booking": "output"})
def cancel_flight(booking: str) -> None:
    record("cancelled", booking)


@book_car.undo(arguments={"booking": "output"})
def cancel_car(booking: str) -> None:
    record("cancelled", booking)


@book_taxi.undo(arguments={"booking": "output"})
def cancel_taxi(booking: str) -> None:
    record("cancelled", booking)
