"""An external service, kept in a SQLite file that all processes share, and its contracts.

It logs every request, and treats requests with the same key as one. Some items misbehave after they are reserved.
"""

import os
import signal
import sqlite3
import uuid
from contextlib import closing

from amends.tools import KEY, Absent, Present, Step, compensable, contract

VARIABLE = "WAREHOUSE"
LANE = "warehouse"
TABLES = (
    "create table requests (order_id, item, key)",
    "create table reservations (key primary key, order_id, item, releases default 0)",
    "create table marks (order_id, name, unique (order_id, name))",
)


def query(statement, *values):
    with closing(sqlite3.connect(os.environ[VARIABLE], timeout=60, isolation_level=None)) as database:
        database.execute("pragma synchronous = off")
        return database.execute(statement, values).fetchall()


def mark(order, name):
    """Notes that an order has reached a point. Returns whether that is the first time."""
    return bool(query("insert or ignore into marks values (?, ?) returning 1", order, name))


def crash():
    os.kill(os.getpid(), signal.SIGKILL)


def crash_before_the_engine_stores(result):
    """Called by the engines' serializers, which see a result after amends has recorded it."""
    if isinstance(result, dict) and result.get("item") == "unstored" and mark(result["order"], "unstored"):
        crash()


def reserve(order: str, item: str, request_id: str | None = None) -> dict:
    key = request_id or uuid.uuid4().hex
    query("insert into requests values (?, ?, ?)", order, item, key)
    query("insert or ignore into reservations (key, order_id, item) values (?, ?, ?)", key, order, item)
    if item == "poison" or (item == "crash" and mark(order, item)):
        crash()
    if item == "mute" or (item == "flaky" and mark(order, item)):
        raise TimeoutError("the response was lost")
    return {"id": key, "order": order, "item": item}


async def reserve_async(order: str, item: str, request_id: str | None = None) -> dict:
    return reserve(order, item, request_id)


reservation = contract("reserve*", effect="compensable", key_argument="request_id", lease="6s")


@reservation.undo(arguments={"key": "output.id"}, lane=LANE)
def release(key: str) -> None:
    query("update reservations set releases = releases + 1 where key = ?", key)


@reservation.probe(settles_in="100ms")
def find(step: Step) -> Present | Absent:
    rows = query(
        "select key from reservations where order_id = ? and item = ?", step.input["order"], step.input["item"]
    )
    return Present({"id": rows[0][0]}) if rows else Absent()


@compensable("warehouse.hold", lease="6s")
def hold(order: str, item: str, *, key: str = KEY) -> dict:
    return reserve(order, item, key)


@hold.undo(arguments={"held": "output.id"})
def drop_hold(held: str) -> None:
    release(held)


def pack(order: str, item: str) -> dict:
    """A step without a contract, which calls a decorated tool."""
    return hold(order, item)
