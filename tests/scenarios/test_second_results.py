"""A call is sent again under its key, and returns another id. The service's books judge the rollback."""

import sqlite3
from contextlib import closing, suppress

import pytest

from amends.producers import workflow
from amends.testing import Sandbox
from amends.tools import KEY, compensable


@pytest.fixture
def sandbox():
    with Sandbox() as opened:
        yield opened


def give_up_after_two_tries(sandbox, tool, database):
    for _ in range(2):
        with suppress(ConnectionError), workflow("order", retry_within="30m"), database:
            tool()
            raise ConnectionError
    sandbox.advance("2h")


@pytest.fixture
def database():
    with closing(sqlite3.connect(":memory:")) as opened:
        opened.execute("create table payments (id)")
        yield opened


@pytest.mark.parametrize("arguments", [{"id": "output.id"}, {"id": "output.id", "at": "output.at"}])
@pytest.mark.parametrize(("service", "left"), [("replays", []), ("forgets", ["pay_1"]), ("renames", ["pay_1"])])
def test_a_payment_that_the_undo_misses_is_reported(sandbox, database, service, left, arguments):
    payments, requests = [], []

    @compensable("charge", key_ttl="24h")
    def charge(key: str = KEY) -> dict:
        requests.append(key)
        if service == "forgets" or not payments:
            payments.append(f"pay_{len(requests)}")
        database.execute("insert into payments values (?)", payments[-1:])
        return {"id": "pay_1" if service == "replays" else f"pay_{len(requests)}", "at": len(requests)}

    @charge.undo(arguments=arguments, key_ttl="24h")
    def refund(id: str, at: int = 0, key: str = KEY) -> None:
        with suppress(ValueError):
            payments.remove(id)

    give_up_after_two_tries(sandbox, charge, database)
    assert (len(requests), payments) == (2, left)
    assert [each.kind for each in sandbox.incidents()] == ["duplicate_effect"] * len(left)
    for incident in sandbox.incidents():
        assert "The earlier result is in the event at offset" in incident.detail
        sandbox.decide(incident, "accept-loss")
    sandbox.advance("1h")
    assert sandbox.incidents() == []


def test_an_upsert_whose_row_was_rolled_back_may_get_another_id(sandbox, database):
    ids = iter(["row_1", "row_2"])
    removed = []

    @compensable("note", idempotency="natural")
    def note() -> str:
        id = next(ids)
        database.execute("insert into payments values (?)", [id])
        return id

    @note.undo(arguments={"id": "output"}, key_ttl="24h")
    def remove(id: str, key: str = KEY) -> None:
        removed.append(id)

    give_up_after_two_tries(sandbox, note, database)
    assert (removed, sandbox.incidents()) == (["row_2"], [])
