"""Evaluate a contract's conditions on a call: whether it destroys data, and whether its effect was already there.

A condition that cannot be evaluated gets the answer that does no harm: the call may have destroyed data, and it is
unclear who made the effect.
"""

from __future__ import annotations

from typing import Final

from amends.schemas.contract import Contract
from amends.schemas.facts import Origin
from amends.schemas.payload.codec import decoded_form
from amends.tools.arguments.expressions import MISSING, evaluate_condition, needs_outcome_for

ALWAYS: Final = "`true`"
NEVER: Final = "`false`"


def destroys_data(contract: Contract, input: object, captured: object) -> bool | None:
    """Return whether the call destroys data, or None if its contract does not say."""
    if not contract.destroys_data:
        return None
    root = {"input": decoded_form(input), "captured": captured}
    return evaluate_condition(contract.destroys_data, root) is not False


def find_origin(contract: Contract, input: object, captured: object, output: object = MISSING) -> Origin:
    """Return which call made the effect, as far as `existed_when` and the known values show."""
    if not contract.existed_when or (output is MISSING and needs_outcome_for(contract.existed_when)):
        return Origin.OWN
    known = None if output is MISSING else decoded_form(output)
    root = {"input": decoded_form(input), "captured": captured, "output": known}
    existed = evaluate_condition(contract.existed_when, root)
    return Origin.UNCLEAR if existed is None else Origin.EXISTED if existed else Origin.OWN
