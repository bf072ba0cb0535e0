"""Payments with an unknown outcome, and decisions on their incidents."""

import pytest

from amends.console.decisions.model import ActionRequest, Target
from amends.tools import Absent, Present, Step, compensable


class Shop:
    """Takes payments whose answers are lost. Its probe fails until `is_up` is set."""

    def __init__(self, bench, **options):
        self.bench, self.paid, self.is_up = bench, set(), False

        @compensable("shop.pay", settles_in="1s", **options)
        def pay(order: str) -> None:
            self.paid.add(order)
            raise TimeoutError("no answer")

        @pay.undo(arguments={"order": "input.order"}, lane="shop")
        def refund(order: str) -> None:
            self.paid.remove(order)

        @pay.probe(attempts=3)
        def find(step: Step):
            if not self.is_up:
                raise ValueError("cannot tell")
            return Present(evidence=step.key) if step.input["order"] in self.paid else Absent()

        self.pay = pay

    def fail(self, order, seconds=300):
        with self.bench.pipeline.failing(self.pay, id=order), pytest.raises(TimeoutError):
            self.pay(order)
        self.bench.pipeline.work(seconds)


def on_incident(action, incident):
    return ActionRequest(action, Target.INCIDENT, incident.incident_id, "why", incident.version)
