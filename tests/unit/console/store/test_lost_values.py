"""The console reports an undo that takes back what a successful workflow has set. The service's records decide."""

from contextlib import suppress
from contextvars import Context

import pytest
from tests.support.sandbox_console import read_into_console
from tests.unit.integrations.catalog import declared_crm
from tests.unit.integrations.catalog.declared_crm import ADA, TOKEN, declare

from amends.integrations import intercept
from amends.producers import workflow
from amends.testing import Sandbox
from amends.tools import compensable, reversible

crm = declared_crm.crm
client = declared_crm.client
archive = declared_crm.archive

PRO = "PATCH", "/contacts/ada", {"plan": "pro"}
OSLO = "PATCH", "/contacts/ada", {"city": "Oslo"}
BOTH = "PATCH", "/contacts/ada", {"plan": "pro", "city": "Oslo"}
WHOLE = "PUT", "/contacts/ada", ADA | {"plan": "pro", "archived": False, "state": "open"}
CLOSE = "POST", "/contacts/ada/close", {"note": "solved"}


def find_lost(sandbox, first, retry):
    """Let `first` fail after `retry` has succeeded. Return whether that is reported, in either order of reading."""

    def run_retry():
        with workflow("retry"):
            retry()

    with suppress(TimeoutError), workflow("first"):
        first()
        Context().run(run_retry)
        raise TimeoutError
    sandbox.settle()
    found = []
    for order in (("first", "retry"), ("retry", "first")):
        with read_into_console(sandbox, order) as store:
            found.append([(each.workflow_id, each.undone_by) for each in store.lost_effects(sandbox.now_ms)])
    assert found in ([[], []], [[("retry", "first")]] * 2)
    return bool(found[0])


@pytest.mark.parametrize(
    ("first", "retry", "is_lost"),
    [
        (PRO, BOTH, True),
        (BOTH, PRO, True),
        (PRO, WHOLE, True),
        (WHOLE, PRO, True),
        (CLOSE, ("POST", "/contacts/ada/close", {"note": "done"}), True),
        (CLOSE, ("PATCH", "/contacts/ada", {"state": "closed"}), True),
        (PRO, OSLO, False),
        (PRO, ("PATCH", "/contacts/ada", {"tags": ["plan", "pro"]}), False),
        (OSLO, ("PATCH", "/contacts/ada", {"billing": {"city": "Bonn"}}), False),
        (WHOLE, OSLO, False),
        (PRO, CLOSE, False),
        (CLOSE, PRO, False),
        (PRO, ("PATCH", "/contacts/bob", {"plan": "pro"}), False),
        (PRO, ("PATCH", "/contacts/ada", {"plan": "basic"}), False),
    ],
)
def test_a_request_is_reported_if_a_field_that_it_set_is_set_back(crm, client, archive, first, retry, is_lost):
    def send(method, path, body):
        return lambda: client.request(method, path, json=body).raise_for_status()

    crm.contacts["bob"] = ADA | {"id": "bob"}
    with (
        Sandbox(connections={"crm": {"url": crm.url, "token": TOKEN}}) as sandbox,
        intercept(contracts=[declare(crm, **archive)]),
    ):
        is_reported = find_lost(sandbox, send(*first), send(*retry))
    method, path, body = retry
    wanted = {"state": "closed"} if method == "POST" else body
    record = crm.contacts[path.split("/")[2]]
    assert is_reported == is_lost == (record | wanted != record)


def declare_update(record, declare_tool, name):
    @declare_tool(name, idempotency="natural", resources=["input.key"])
    def update(key: str, fields: dict, why: str = "") -> None:
        record.update(fields)

    @update.capture
    def read(fields: dict) -> dict:
        return {name: record[name] for name in fields}

    @update.restore(arguments={"key": "input.key", "fields": "captured"})
    def put_back(key: str, fields: dict) -> None:
        record.update(fields)

    return update


@pytest.mark.parametrize("declare_tool", [reversible, compensable])
@pytest.mark.parametrize("is_other_tool", [False, True])
@pytest.mark.parametrize("wanted", [{"plan": "pro"}, {"plan": "pro", "city": "Oslo"}, {"city": "Oslo"}], ids=str)
def test_a_tool_is_reported_whatever_its_other_arguments_are(declare_tool, is_other_tool, wanted):
    record = dict(ADA)
    update = declare_update(record, declare_tool, "crm.update")
    retry = declare_update(record, declare_tool, "crm.edit") if is_other_tool else update
    with Sandbox() as sandbox:
        is_reported = find_lost(sandbox, lambda: update("ada", {"plan": "pro"}), lambda: retry("ada", wanted, "again"))
    assert record["plan"] == "basic"
    assert is_reported == ("plan" in wanted)
