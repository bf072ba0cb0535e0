"""Each step names its records on the ledger, in its incidents and in its dead letter. No decision reads them."""

import json
from contextlib import suppress
from dataclasses import replace
from typing import Annotated

import pytest

from amends.processors.output import outbox
from amends.producers import recorder, workflow
from amends.schemas.commands import DeadLetter
from amends.schemas.facts import Resolution, StepEvent
from amends.schemas.rules.data_flow import UNKNOWN_ID
from amends.tools import KEY, Present, Secret, Step, compensable, current_step
from amends.tools.arguments.record_names import name_records

CHARGE = {"id": 7, "amount": 100, "currency": "EUR"}
ORDER = {"input:order_id": "ORD-555"}
BOTH = {**ORDER, "output:charge": "7"}


def list_events(pipeline):
    return [event for event in pipeline.events("w") if isinstance(event, StepEvent | Resolution)]


def read_names(pipeline):
    return {key: id for event in list_events(pipeline) for key, id in event.external_resource_ids.items()}


def declare_charge(call, undo=lambda step: None):
    @compensable("shop.charge", resources=["input.order_id", "'shop'"])
    def charge(order_id: str) -> dict:
        return call()

    @charge.undo(arguments={"charge": "output.id", "amount": "output.amount", "currency": "output.currency"})
    def refund(charge: int, amount: int, currency: str, step: Step) -> None:
        undo(step)

    return charge


def time_out():
    raise TimeoutError


@pytest.mark.parametrize("source", ["the call", "a probe", "a callback"])
def test_a_step_names_its_order_and_its_charge_for_people_only(pipeline, source):
    tokens, undone = [], []

    def call():
        tokens.append(current_step().callback_token())
        return CHARGE if source == "the call" else time_out()

    charge = declare_charge(call, undone.append)
    if source == "a probe":
        charge.probe(lambda: Present(CHARGE))
    with pipeline.failing(charge):
        charge("ORD-555")
    if source == "a callback":
        pipeline.call_back(tokens[0], Present(CHARGE))
    pipeline.work(120)

    started, *_, result = list_events(pipeline)
    assert started.external_resource_ids == ORDER
    assert read_names(pipeline) == BOTH
    assert name_records(replace(started, external_resource_ids={}), replace(result, external_resource_ids={})) == BOTH
    assert [step.external_resource_ids for step in undone] == [{}]
    assert UNKNOWN_ID not in result.makes  # a declared id as short as 7 would order the step against all later ones


def test_a_resent_call_names_its_charge(pipeline):
    answers = [time_out, lambda: CHARGE]

    @compensable("shop.charge", resources=["input.order_id"], idempotency="key")
    def charge(order_id: str, key: str = KEY) -> dict:
        return answers.pop(0)()

    charge.undo(arguments={"charge": "output.id"})(lambda charge: None)
    with pipeline.failing(charge):
        charge("ORD-555")
    pipeline.work(120)

    assert (answers, read_names(pipeline)) == ([], BOTH)


@pytest.mark.parametrize(("user", "recorded"), [("Ada", "Ada"), (42, None), ("x" * 10_000, None)], ids=range(3))
def test_a_workflow_records_its_user_and_starts_with_any(pipeline, user, recorded):
    with workflow("w", requested_by=user):
        declare_charge(lambda: CHARGE)("ORD-555")

    assert pipeline.events("w")[0].attributes.get("requested_by") == recorded
    assert read_names(pipeline) == BOTH


def test_evidence_without_a_result_stays_bare(pipeline):
    @compensable("shop.hold", resources=["input.order_id"])
    def hold(order_id: str) -> None:
        time_out()

    hold.undo(arguments={"id": "output.id || input.order_id"})(lambda id: None)
    hold.probe(lambda: Present(None))
    with pipeline.failing(hold):
        hold("ORD-555")
    pipeline.work(120)

    assert [event.external_resource_ids for event in list_events(pipeline)] == [ORDER, ORDER, {}]


def test_a_dead_letter_and_its_incident_name_the_records(pipeline, monkeypatch):
    letters = []
    monkeypatch.setattr(outbox, "DeadLetter", lambda **fields: letters.append(DeadLetter(**fields)) or letters[-1])
    charge = declare_charge(lambda: CHARGE, lambda step: 1 / 0)
    with pipeline.failing(charge):
        charge("ORD-555")
    pipeline.work(600)

    [incident] = pipeline.incidents.values()
    [letter] = letters
    assert json.loads(letter.attributes["records"]) == json.loads(incident.attributes["records"]) == BOTH
    assert "ORD-555" not in incident.summary + incident.detail  # a pager gets these texts


def test_an_abandoned_call_names_its_order(pipeline):
    charge = declare_charge(time_out)
    pipeline.tools.add(charge)
    with workflow("w", retry_within="30m"), suppress(TimeoutError):
        charge("ORD-555")
    pipeline.work(120)

    [incident] = [each for each in pipeline.incidents.values() if each.kind == "abandoned_call"]
    assert json.loads(incident.attributes["records"]) == ORDER


@pytest.mark.parametrize(
    ("resource", "names"),
    [
        ("input.key", {}),
        ("input.api_key", {}),
        ("input.copy", {}),
        ("input.user", {"input:user.name": "ada"}),
        ("input.user.*", {"input:user": "ada"}),
        ("join(':', [input.user.name, input.user.password])", {}),
    ],
)
def test_no_name_holds_a_secret(pipeline, resource, names):
    @compensable("shop.login", resources=[resource])
    def login(key: Annotated[str, Secret], api_key: str, copy: str, user: dict) -> dict:
        return {"session_token": "tok_9f8e7d6c5b4a", "id": f"id-{key}", "code": "sk_0a1b2c3d"}

    arguments = {"session": "output.session_token", "id": "output.id", "api_key": "output.code"}
    login.undo(arguments=arguments)(lambda session, id, api_key: None)
    with pipeline.failing(login):
        login("k-12345678", "sk_live_123456", "k-12345678", {"name": "ada", "password": "hunter22"})

    assert list_events(pipeline)[-1].undo_arguments
    assert read_names(pipeline) == names


def test_names_are_bounded_and_never_truncated(pipeline):
    @compensable("shop.reserve", resources=["input.skus"])
    def reserve(skus: list) -> list:
        return list(range(500))

    reserve.undo(arguments={"ids": "output"})(lambda ids: None)
    with pipeline.failing(reserve):
        reserve(["x" * 201, "a\nb", *(f"s{n}" for n in range(500))])

    assert list(read_names(pipeline).values()) == [*(f"s{n}" for n in range(18)), *map(str, range(20))]


@pytest.mark.parametrize("result", [{"id": 7, "api_key": "sk_123456"}, {"ticket": {"id": 7}}])
def test_an_undo_of_the_whole_step_names_the_ids_of_the_result(pipeline, result):
    @compensable("desk.open")
    def open_ticket() -> None: ...

    @open_ticket.undo()
    def close(step: Step) -> None: ...

    with pipeline.failing(open_ticket), recorder.step("desk.open", contract=open_ticket.tool.contract) as step:
        step.succeed(result, external_resource_ids={"queue": "q-1"})

    assert read_names(pipeline) == {"output:id": "7", "queue": "q-1"}
