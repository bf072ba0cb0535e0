"""The decision `present`, with the values that an undo needs from a result that was lost."""

import json
from dataclasses import replace

import pytest
from tests.unit.console.actions.lost_payments import on_incident

from amends.console.decisions.model import Action, Outcome, Target
from amends.tools import Step, compensable


def lose_payment(bench, *, reads_step=False, **options):
    """Fail a workflow whose payment got no answer, and return the list of refunds."""
    refunds = []

    @compensable("shop.pay", settles_in="1s", **options)
    def pay(amount: int) -> None:
        raise TimeoutError("no answer")

    def refund(charge: str, amount: int, fee: str = "none") -> None:
        refunds.append((charge, amount, fee))

    def refund_step(step: Step) -> None:
        refund(step.output["id"], step.input["amount"])

    if reads_step:
        pay.undo(lane="shop")(refund_step)
    else:
        pay.undo(arguments={"charge": "output.id", "amount": "input.amount", "fee": "output.fee"}, lane="shop")(refund)
    with bench.pipeline.failing(pay), pytest.raises(TimeoutError):
        pay(25)
    bench.pipeline.work(30)
    return refunds


def decide(bench, values, by="ann"):
    request = on_incident(Action.PRESENT, *bench.open_incidents())
    result = bench.service().perform(replace(request, arguments=values and json.dumps(values)), by)
    bench.pipeline.work(30)
    return result


def test_the_decision_is_refused_until_it_has_exactly_the_values_that_the_form_names(bench):
    refunds = lose_payment(bench)
    (incident,) = bench.open_incidents()
    needed = '"charge" (output.id), "fee" (output.fee)'
    field = bench.service().options(Target.INCIDENT, incident.incident_id, "ann")[1].inputs[0]
    assert needed in incident.detail
    assert needed in field.label
    for values in (None, json.loads(field.value), {"fee": "fee_1"}, {"charge": "ch_1", "amount": 1}):
        result = decide(bench, values)
        assert (result.outcome, needed in result.message) == (Outcome.REFUSED, True)
    assert decide(bench, {"charge": "ch_1", "fee": ""}).ok
    assert (refunds, bench.open_incidents()) == ([("ch_1", 25, "none")], [])


@pytest.mark.parametrize("reads_step", [False, True])
def test_two_operators_must_give_the_same_values(bench, reads_step):
    refunds = lose_payment(bench, reads_step=reads_step, second_person=["present"])
    for by, id in (("ann", "ch_2"), ("bob", "ch_1"), ("ann", "ch_1")):
        assert refunds == []
        assert decide(bench, {"output": {"id": id}} if reads_step else {"charge": id}, by).ok
    assert (refunds, bench.open_incidents()) == ([("ch_1", 25, "none")], [])
