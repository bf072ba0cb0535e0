"""The shop's three side effects and their undos. Each service imports its own tool, and the compensator imports all.

A SQLite file stands in for the warehouse, the bank and the carrier. It records every undo that it receives, so an undo
that ran twice would show.
"""

from __future__ import annotations

import os
import sqlite3
from contextlib import closing
from pathlib import Path

import amends


def folder() -> Path:
    return Path(os.environ["SHOP_FOLDER"])


def connect() -> sqlite3.Connection:
    connection = sqlite3.connect(folder() / "records.sqlite", isolation_level=None, timeout=30)
    connection.execute("CREATE TABLE IF NOT EXISTS records (system TEXT, action TEXT, id TEXT, key TEXT UNIQUE)")
    return connection


def record(system: str, action: str, id: str, key: str | None = None) -> str:
    with closing(connect()) as database:
        database.execute("INSERT OR IGNORE INTO records VALUES (?, ?, ?, ?)", (system, action, id, key))
    return id


def read_records() -> list[tuple[str, str, str]]:
    with closing(connect()) as database:
        return database.execute("SELECT system, action, id FROM records ORDER BY rowid").fetchall()


@amends.compensable("shop.reserve_stock")
def reserve_stock(order: str, *, key: str = amends.KEY) -> str:
    return record("warehouse", "reserved", f"stock-{order}", key)


@reserve_stock.undo(arguments={"reservation": "output"})
def release_stock(reservation: str) -> None:
    record("warehouse", "released", reservation)


@amends.compensable("shop.charge_card")
def charge_card(order: str, *, key: str = amends.KEY) -> str:
    return record("bank", "charged", f"charge-{order}", key)


@charge_card.undo(arguments={"charge": "output"})
def refund(charge: str) -> None:
    record("bank", "refunded", charge)


@amends.compensable("shop.book_pickup")
def book_pickup(order: str, *, key: str = amends.KEY) -> str:
    return record("carrier", "booked", f"pickup-{order}", key)


@book_pickup.undo(arguments={"pickup": "output"})
def cancel_pickup(pickup: str) -> None:
    record("carrier", "cancelled", pickup)
