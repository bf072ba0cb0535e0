"""Store a step's amount, and describe it in the attributes of incidents and dead letters."""

from __future__ import annotations

import json
from collections.abc import Mapping

from amends.processors.model.state.step import Step
from amends.schemas._record import replace
from amends.schemas.attributes.incidents import RECORDS
from amends.schemas.rules.amounts import money_attributes, money_of


def with_amount(step: Step, attributes: Mapping[str, str]) -> Step:
    """Return the step with the amount in an event's attributes, if that is valid."""
    amount = money_of(attributes)
    return step if amount is None else replace(step, amount=amount)


def amount_attributes(step: Step | None) -> dict[str, str]:
    """Return the attributes that give a step's amount, if it has one."""
    return money_attributes(None if step is None else step.amount)


def step_attributes(step: Step | None) -> dict[str, str]:
    """Return the attributes that give an incident or a dead letter its step's amount and records."""
    if step is None or not step.records:
        return amount_attributes(step)
    return {**amount_attributes(step), RECORDS: json.dumps(dict(step.records), ensure_ascii=False)}
