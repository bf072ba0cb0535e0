"""Support searches for what a customer knows, and reads what became of each call."""

from __future__ import annotations

import contextlib
import json
import time
from dataclasses import replace
from unittest.mock import Mock
from urllib.parse import urlencode

import pytest
from tests.support.console_pages import read_page
from tests.support.empty_stores import POSTGRES
from tests.support.partition_ledger import contract_of
from typer.testing import CliRunner

from amends.console.client import kafka_backend
from amends.console.client.api_backend import ApiBackend
from amends.console.commands import workflows as commands
from amends.console.server.upkeep import running_upkeep
from amends.console.store import WorkflowQuery, search_results, workflow_queries
from amends.console.store.database.schema import MIGRATIONS
from amends.console.store.runs import old_terms
from amends.console.store.runs.archive import PayloadsUnavailableError
from amends.kafka.settings import KafkaSettings
from amends.schemas.facts import Decision, Party, StepStatus, UndoStatus, WorkflowEvent, WorkflowStatus

on_both = pytest.mark.parametrize("database", ["sqlite", POSTGRES])


def find(store, text):
    return [row.workflow_id for row in store.workflows(WorkflowQuery(text)).rows]


def outcomes(store, text):
    page = store.with_outcomes(store.workflows(WorkflowQuery(text)), text)
    return {row.workflow_id: [call.outcome for call in row.calls] for row in page.rows}


def begin(ledger, name, **attributes):
    ledger.workflow_id, ledger.now_ms = name, ledger.now_ms + 1
    ledger.append(WorkflowEvent(name, 0, WorkflowStatus.STARTED, "Clerk", lease_ms=30_000, attributes=attributes))


def charge(ledger, record, step="s"):
    ledger.started(step, contract_of("pay"), external_resource_ids={"input:order_id": record})
    ledger.ended(step, StepStatus.SUCCEEDED)


def charge_as_0_9_0(ledger, name, order, end=None):
    begin(ledger, name)
    contract = contract_of("pay")
    undo = replace(contract.undo, arguments={"charge": "output.id"})
    contract = replace(contract, resources=("join('/', ['order', input.order_id])",), undo=undo)
    ledger.started("s", contract, input_payload=json.dumps({"order_id": order}).encode())
    result = {"output_payload": b'{"id": "ch_%b"}' % order[4:].encode()}
    ledger.ended("s", StepStatus.SUCCEEDED, undo_arguments=b'{"charge": "ch_%b"}' % order[4:].encode(), **result)
    if end:
        ledger.report(end)


@on_both
@pytest.mark.parametrize("few", [1, 10_000], ids=["common", "rare"])
def test_one_search_finds_records_users_and_parts_of_ids_in_any_case(ledger, read, monkeypatch, few):
    monkeypatch.setattr(workflow_queries, "FEW", few)
    first, second = "Checkout/7F3A-retry", "refund:9"
    begin(ledger, first, requested_by="Ada.Örn@example.com")
    charge(ledger, "order/ORD-555/items")
    charge(ledger, "Straße_1", "t")
    begin(ledger, second, tenant="ACME")
    charge(ledger, "order/ORD-5551")
    charge(ledger, "50%'\"off", "t")
    store = read()
    expected = {
        (first,): ["ORD-555", " ord-555\t", "555", "Order/ord-555", "ada.örn@EXAMPLE.com", "ÖRN", "STRASSE_1"],
        (second,): ["ord-5551", "50%'\"OFF", "acme", "9", "REF"],
        (second, first): ["order", "clerk", "PAY", "re"],
        (): ["ORD-55", "%", "_", "' OR 1", "\x00"],
    }
    expected[first,] += ["checkout/7f", "7f3", "RETRY", "#ORD-555", "ord 555.", "ORD_555", "strasse-1", "(checkout 7f)"]
    for names, texts in expected.items():
        assert {text: find(store, text) for text in texts} == {text: [*names] for text in texts}
    assert not store.holders(["order/ORD-5551"])  # a name decides nothing


def test_an_id_that_repeats_a_word_does_not_shorten_a_page(ledger, read):
    for name in ("x-go-1", "x-go-2", "x-go-go-go"):
        ledger.order(name)
    page = read().workflows(WorkflowQuery("GO"), limit=2)
    assert (len(page.rows), bool(page.next)) == (2, True)


def test_the_result_says_what_became_of_each_call(ledger, read):
    ledger.order("paid", end="SUCCEEDED")
    ledger.order("running")
    ledger.order("undone", end="FAILED")
    ledger.undone("s")
    ledger.order("undoing", end="FAILED")
    ledger.stuck("stuck")
    ledger.stuck("kept")
    version = read().incidents().rows[0].incident.version
    ledger.resolve("s", Decision.ACCEPT_LOSS, writer=Party.PERSON, version=version)
    ledger.order("retrying", end="FAILED")
    ledger.undo("s", UndoStatus.STARTED)
    ledger.undo("s", UndoStatus.FAILED)
    begin(ledger, "troubled")
    for step, status in (("s", StepStatus.FAILED), ("t", StepStatus.UNKNOWN)):
        ledger.started(step, contract_of("pay"))
        ledger.ended(step, status)
    ledger.started("u", contract_of("pay"))
    store = read()
    store.ledger.is_down = True
    assert outcomes(store, "pay") == {
        "paid": ["done and stays"],
        "running": ["done so far"],
        "undone": ["undone"],
        "undoing": ["being undone"],
        "stuck": ["waits for an operator"],
        "kept": ["left in effect"],
        "retrying": ["being undone"],
        "troubled": ["failed", "unknown", "in progress"],
    }


def test_the_result_names_the_user_and_what_an_undo_has_left(ledger, read):
    begin(ledger, "mailed", requested_by="Ada.King@example.com")
    charge(ledger, "ORD-1")
    mail = contract_of("mail")
    ledger.did("t", replace(mail, undo=replace(mail.undo, residue="the customer has the email")))
    ledger.report(WorkflowStatus.FAILED)
    remains = "undone. What remains: the customer has the email"
    ledger.undone("t")
    assert outcomes(read(), "ada") == {"mailed": ["being undone", remains]}
    ledger.undone("s")
    assert outcomes(read(), "ada") == {"mailed": ["undone", remains]}
    assert "Requested by Ada.King@example.com" in read_page(read(), "/workflows?q=ada")


def test_a_long_workflow_shows_the_call_that_was_searched_for(ledger, read, monkeypatch):
    monkeypatch.setattr(search_results, "CALLS_MAX", 1)
    begin(ledger, "batch")
    for number, record in enumerate(["ORD-10", "ORD-1", "<b>ORD-2</b>"]):
        charge(ledger, record, f"s{number}")
    assert ">ORD-1<" in read_page(read(), "/workflows?q=ord-1")
    page = read_page(read(), "/workflows?q=ord-2")
    assert ("&lt;b&gt;ORD-2" in page, "ORD-1" in page, "2 more steps" in page) == (True, False, True)


def test_a_page_stops_reading_calls_after_too_many_steps(ledger, read, monkeypatch):
    monkeypatch.setattr(search_results, "STEPS_READ_MAX", 2)
    for name in "abc":
        ledger.order(name)
    assert outcomes(read(), "pay") == {"c": ["done so far"], "b": ["done so far"], "a": []}


@on_both
def test_a_database_of_0_9_0_is_indexed_from_its_copies_and_from_kafka(ledger, read, monkeypatch):
    monkeypatch.setattr(old_terms, "AT_ONCE", 2)
    charge_as_0_9_0(ledger, "Old/Expired", "ORD-1", WorkflowStatus.SUCCEEDED)
    retained_from = len(ledger.entries)
    charge_as_0_9_0(ledger, "Old/Closed", "ORD-2", WorkflowStatus.SUCCEEDED)
    charge_as_0_9_0(ledger, "Old/Open", "ORD-3")
    store = read()
    texts = ["ord-1", "expired", "ord-2", "CH_2", "ord-3", "CH_3"]
    found = [["Old/Expired"]] * 2 + [["Old/Closed"]] * 2 + [["Old/Open"]] * 2
    assert [find(store, text) for text in texts] == found
    with store.database.writing() as db:
        db.execute("DELETE FROM terms WHERE kind IN ('id', 'record', 'name')")
        db.run_script(MIGRATIONS[10])
    assert (find(store, "ord-2"), find(store, "Old/Cl")) == ([], ["Old/Closed"])
    store.ledger.start, store.ledger.is_down = retained_from, True
    with pytest.raises(PayloadsUnavailableError):
        old_terms.index_old_runs(store)
    store.ledger.is_down = False
    assert [old_terms.index_old_runs(store) for _ in range(4)] == [True, True, True, False]
    assert [find(store, text) for text in texts] == [[], *found[1:]]
    assert len(find(store, "CLERK")) == 3


@pytest.mark.parametrize("database", ["sqlite"])
def test_a_running_console_indexes_old_runs_by_itself(ledger, read, monkeypatch):
    charge_as_0_9_0(ledger, "old", "ORD-2", WorkflowStatus.SUCCEEDED)
    store = read()
    with store.database.writing() as db:
        db.execute("DELETE FROM terms WHERE kind = 'record'")
        db.run_script(MIGRATIONS[10])
    monkeypatch.setattr(store, "freshness", lambda: Mock(connected=True))
    services = Mock(store=store, settings=Mock(tokens_file=None))
    deadline = time.monotonic() + 60
    with running_upkeep(services, Mock(clock=lambda: 0), can_decide=False):
        while not find(store, "ord-2") and time.monotonic() < deadline:
            time.sleep(0.01)
    assert find(store, "ord-2") == ["old"]


@pytest.mark.parametrize("through", ["console", "kafka"])
def test_the_command_prints_the_outcomes_with_either_backend(ledger, read, monkeypatch, through):
    ledger.order("other", end="SUCCEEDED")
    ledger.stuck("ORD-555", "12.50")

    class Console:
        url = "http://localhost"

        def get(self, model, path, query):
            given = urlencode({name: value for name, value in query.items() if value is not None})
            return model.model_validate_json(read_page(read(), f"/api/v1{path}?{given}"))

    def read_topic(topic):
        return [record for record in ledger.records() if record.topic == topic]

    monkeypatch.setattr(kafka_backend, "read_since", lambda _, topic, __: read_topic(topic))
    monkeypatch.setattr(kafka_backend, "read_topics", lambda _, topics: read_topic(*topics))
    backend = ApiBackend(Console()) if through == "console" else kafka_backend.KafkaBackend(KafkaSettings())
    monkeypatch.setattr(commands, "open_backend", lambda _: contextlib.nullcontext(backend))
    result = CliRunner().invoke(commands.app, ["search", " CH_ord-555 "], catch_exceptions=False)
    (line,) = [" ".join(line.split()) for line in result.stdout.splitlines() if "pay" in line]
    assert line.startswith("ORD-555")
    assert line.endswith("pay waits for an operator 12.50 EUR ch_ORD-555")
