"""The tools of a travel agent. A SQLite file stands in for the booking services, and `python travel.py` prints it."""

import os
import sqlite3
import uuid
from contextlib import closing
from typing import Any


def book_flight(city: str) -> dict[str, str]:
    return {"booking_id": _book(f"flight to {city}")}


def cancel_flight(booking_id: str) -> None:
    _cancel(booking_id)


def book_hotel(city: str) -> dict[str, str]:
    if city == "Troy":
        raise TimeoutError("the hotel did not answer")
    return {"booking_id": _book(f"hotel in {city}")}


def cancel_hotel(booking_id: str) -> None:
    _cancel(booking_id)


def list_bookings() -> list[str]:
    return [what for (what,) in _execute("SELECT what FROM bookings WHERE active ORDER BY rowid")]


def _book(what: str) -> str:
    booking_id = uuid.uuid4().hex
    _execute("INSERT INTO bookings VALUES (?, ?, 1)", booking_id, what)
    return booking_id


def _cancel(booking_id: str) -> None:
    if not _execute("SELECT 1 FROM bookings WHERE id = ?", booking_id):  # This may be the wrong database.
        raise LookupError(f"there is no booking {booking_id}")
    _execute("UPDATE bookings SET active = 0 WHERE id = ?", booking_id)


def _execute(statement: str, *values: str) -> list[Any]:
    with closing(sqlite3.connect(os.environ.get("BOOKINGS", "bookings.sqlite"), isolation_level=None)) as database:
        database.execute("CREATE TABLE IF NOT EXISTS bookings (id TEXT PRIMARY KEY, what TEXT, active INTEGER)")
        return database.execute(statement, values).fetchall()


if __name__ == "__main__":
    print(list_bookings())
