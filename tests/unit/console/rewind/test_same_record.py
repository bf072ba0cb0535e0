"""The console names another workflow only if it wrote the same record, however the record's id is spelt."""

from uuid import UUID

import pytest
from tests.support.rewind_bench import UNDO
from tests.unit.console.rewind.operator_steps import list_lost, text_of, undo
from tests.unit.integrations.catalog.declared_crm import TOKEN, client, crm  # noqa: F401 - fixtures

from amends.compensators.declarative.connections import Connection
from amends.integrations import intercept, resource
from amends.tools import reversible

ID = UUID("6f1c2a34-9b7d-4e21-8c55-0d3e7a9b1f42")


@pytest.fixture
def contacts(bench, crm, client):  # noqa: F811 - fixtures
    contracts = resource("shop.contact", referenced_by=[], collection=f"{crm.url}/contacts")
    bench.pipeline.tools.add(*(each.tool for each in contracts))
    bench.pipeline.connections["shop"] = Connection(url=crm.url, token=TOKEN)
    with intercept(contracts=[contracts]):
        yield lambda method, path, body: client.request(method, f"/contacts{path}", json=body).raise_for_status()


def find_writers(bench):
    text = text_of(bench, bench.open_incidents()[0])
    return text.partition("Written later by")[2].partition("The full report")[0]


def test_the_creator_of_another_record_is_no_later_writer(bench, crm, contacts):  # noqa: F811 - fixture
    bench.run("a", (contacts, "PATCH", "/ada", {"plan": "pro"}))
    crm.contacts["ada"]["plan"] = "gold"
    bench.run("bystander", (contacts, "POST", "", {"plan": "gold"}))
    undo(bench, "a")
    assert "probably a person" in find_writers(bench)


@pytest.mark.parametrize("is_same", [False, True])
def test_a_created_record_has_only_its_own_later_writers(bench, crm, contacts, is_same):  # noqa: F811 - fixture
    bench.run("a", (contacts, "POST", "", {"plan": "trial"}))
    [created] = crm.contacts.keys() - {"ada"}
    bench.run("b", (contacts, "PATCH", f"/{created if is_same else 'ada'}", {"plan": "gold"}))
    crm.contacts[created]["plan"] = "gold"
    undo(bench, "a")
    assert ("the workflow b" in find_writers(bench)) == is_same


@pytest.mark.parametrize(("found", "writer"), [(3, "the workflow w3"), (99, "a person may have changed it")])
def test_only_the_workflow_whose_value_the_undo_found_is_named_if_there_is_one(bench, found, writer):
    for number in (1, 2, 3):
        bench.run(f"w{number}", (bench.set, "ada", number))
    bench.records["ada"] = found
    undo(bench, "w1")
    assert writer in find_writers(bench)
    assert ("w2" in find_writers(bench)) == (found == 99)


@pytest.mark.parametrize("ids", [(ID, ID), (ID, str(ID)), (str(ID), ID)], ids=["uuid", "then text", "first text"])
def test_a_uuid_and_its_string_are_one_record(bench, ids):
    plans = {str(ID): "basic"}

    @reversible("shop.plan", idempotency="natural")
    def set_plan(customer, plan: str, why: str) -> None:
        plans[str(customer)] = plan

    @set_plan.capture
    def read(customer) -> str:
        return plans[str(customer)]

    @set_plan.restore(arguments={"customer": "input.customer", "plan": "captured"}, **UNDO)
    def put_back(customer, plan: str) -> None:
        plans[str(customer)] = plan

    bench.pipeline.tools.add(set_plan)
    for name, customer in zip("ab", ids, strict=True):
        bench.run(name, (set_plan, customer, "pro", name))
    undo(bench, "a")
    assert (plans[str(ID)], list_lost(bench)) == ("basic", [("b", "a")])
