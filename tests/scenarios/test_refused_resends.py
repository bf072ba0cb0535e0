"""End to end in memory: a re-send that cannot be made from the call's record."""

from __future__ import annotations

import pytest

from amends.schemas.facts import Decision, Party, Resolution, StepStatus
from amends.tools import KEY, compensable
from amends.tools.registry import HandlerRegistry


def shop(held):
    @compensable("shop.hold")
    def hold(item: str, *, idempotency_key: str = KEY) -> str:
        held.add(item)
        return item

    @compensable("shop.charge")
    def charge(item: str, client: object = None, *, idempotency_key: str = KEY) -> str:
        held.add("charge")
        raise TimeoutError("the answer was lost")

    def release(item: str) -> None:
        held.discard(item)

    hold.undo(arguments={"item": "output"}, idempotency="natural", commutes=True)(release)
    return hold, charge, release


def resends(pipeline):
    return [e for e in pipeline.steps("w") if e.writer is Party.COMPENSATOR and e.status is StepStatus.STARTED]


def open_incident(pipeline):
    (incident,) = (each for each in pipeline.incidents.values() if each.closed_at_ms is None)
    return incident


@pytest.mark.parametrize(
    ("arguments", "reason"), [(("room", object()), "part of its input was not recorded"), ((["room"],), "item")]
)
@pytest.mark.parametrize("is_known", [False, True])
def test_a_permanent_refusal_opens_the_incident_at_once_and_frees_the_other_undos(
    pipeline, arguments, reason, is_known
):
    held = set()
    hold, charge, release = shop(held)
    charge.undo(arguments={"item": "output"}, idempotency="natural", commutes=True)(release)
    with pipeline.failing(hold, charge):
        hold("room")
        charge(*arguments)
    if is_known:
        lost = pipeline.steps("w")[-1]
        pipeline.add(Resolution("w", Decision.PRESENT, Party.COMPENSATOR, "c", lost.step_id, attempts=(lost.attempt,)))
    pipeline.work(15)
    assert (len(resends(pipeline)), held) == (1, {"charge"})
    incident = open_incident(pipeline)
    assert incident.kind == ("arguments_missing" if is_known else "unknown")
    assert reason in incident.detail.partition("The re-send was refused: ")[2].splitlines()[0]


def test_after_a_permanent_refusal_an_undo_that_is_safe_anyway_runs(pipeline):
    held = set()
    _, charge, release = shop(held)
    charge.undo(arguments={"item": "input.item"}, idempotency="natural", commutes=True)(release)
    with pipeline.failing(charge):
        charge("charge", object())
    pipeline.work(15)
    assert (len(resends(pipeline)), held, pipeline.end()) == (1, set(), ["COMPENSATED"])


def test_a_tool_that_is_not_deployed_yet_is_tried_again(pipeline):
    _, charge, release = shop(set())
    charge.undo(arguments={"item": "output"}, idempotency="natural", commutes=True)(release)
    with pipeline.failing(charge):
        pipeline.tools = HandlerRegistry()
        charge("room")
    pipeline.work(20)
    assert len(resends(pipeline)) > 1
    assert pipeline.end() == ["TURNED"]


def test_an_incident_that_waits_for_an_accepted_call_still_quotes_the_refusal(pipeline):
    @compensable("shop.order", done_within="60s")
    def order(client: object, *, idempotency_key: str = KEY) -> None:
        raise TimeoutError("the answer was lost")

    @order.undo(arguments={"number": "output.number"})
    def cancel(number: int, key: str = KEY) -> None: ...

    with pipeline.failing(order):
        order(object())
    pipeline.work(200)
    assert open_incident(pipeline).detail.count("The re-send was refused: ") == 1
