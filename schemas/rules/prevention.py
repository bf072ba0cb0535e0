"""Says which incidents a contract leaves to an operator, and which declaration avoids each. No I/O.

`amends check` shows this advice beforehand, and an incident's page shows the part that concerns its kind.
"""

from __future__ import annotations

from collections.abc import Iterator

from amends.schemas.attributes.contracts import DECLARED, NO_RESEND, WHOLE_STEP
from amends.schemas.contract import COMPARE, PYTHON, Contract, Effect, Idempotency

HTTP_REFUSAL = "amends.tools.HttpRefusal"

_ON_ROLLBACK = "an operator must decide if its workflow is rolled back"
_KEY = "a parameter `key: str = KEY` that it sends to the service"


def list_advice(contract: Contract) -> Iterator[tuple[str, str]]:
    """Yield each kind of incident that the contract invites, with the advice."""
    name = contract.tool_name
    undo = contract.undo
    compares = contract.restores == COMPARE
    if contract.effect is Effect.UNCLASSIFIED:
        declared = contract.attributes.get(DECLARED)
        state = f"declared {declared} and has no undo" if declared else "unclassified"
        yield "unclassified", f"{name} is {state}: {_ON_ROLLBACK}. Declare its effect and its undo"
    if contract.effect is Effect.IRREVERSIBLE:
        remedy = (
            "Calling it last makes that rarer. If its effect may stay, declare it `compensable` with an undo that does "
            'nothing. Give that undo `idempotency="natural", commutes=True` and a `lane` that a compensator serves'
        )
        yield "irreversible", f"{name} cannot be undone: {_ON_ROLLBACK}. {remedy}"
        if not contract.destroys_data:
            remedy = "If it deletes nothing, declare `destroys_data=False`"
            yield "undo_withheld", f"{name} holds back earlier undos that delete or restore data. {remedy}"
        if contract.probe is None and (refusal := _propose_refusal(contract)):
            yield "unknown", f"{name} may have taken effect after any error{refusal}"
    if undo is not None and undo.idempotency is Idempotency.NEITHER and contract.verify is None and not compares:
        problem = "takes no idempotency key and has no verify: a crash inside it needs an operator"
        natural = '`idempotency="natural", commutes=True` if even a late repeat is harmless'
        yield "undo_failed", f"the undo of {name} {problem}. Give it a `verify`, {_KEY}, or {natural}"
    if undo is None or contract.probe is not None or compares:
        return
    takes_nothing = undo.kind == PYTHON and not undo.arguments and WHOLE_STEP not in contract.attributes
    if takes_nothing and undo.idempotency is Idempotency.NATURAL:
        return  # a rollback runs this undo without knowing the call's outcome
    if contract.call.idempotency is Idempotency.NEITHER:
        problem = "takes no idempotency key and has no probe: a call with an unknown outcome needs an operator"
        to_resend = f', {_KEY}, or `idempotency="natural"` if a repeat is harmless'
        others = "" if NO_RESEND in contract.attributes else to_resend
        yield "unknown", f"{name} {problem}. Give it a `probe`{others}{_propose_refusal(contract)}"
    elif NO_RESEND in contract.attributes:
        problem = "and a compensator cannot re-send it: a call with an unknown outcome may need an operator"
        yield "unknown", f"{name} has no probe {problem}. Give it a `probe`{_propose_refusal(contract)}"


def _propose_refusal(contract: Contract) -> str:
    if HTTP_REFUSAL in contract.refused_by:
        return ""
    return (
        ". If it is a Python function that sends one HTTP write, `refused_by=(HttpRefusal,)` settles a 4xx and a "
        "failed connection"
    )
