"""What an undo takes back after an operator has edited its arguments. No I/O.

A charge declares `amount="input.total"`, and its refund takes `{"sum": "input.total"}`. The two expressions are the
same, so `sum` is the refund's amount. If an operator changes it from 100 to 10, then 10 is recovered and 90 remains in
effect. An undo without such an argument takes back the whole call, unless the operator has changed more than its ids.
"""

from __future__ import annotations

from typing import NamedTuple

from amends.processors.model.state.step import Step
from amends.processors.model.state.undo import CLOSED_UNDO, UNDONE, ClosedBy
from amends.schemas.attributes.calls import AMOUNT, CURRENCY
from amends.schemas.contract import Contract
from amends.schemas.payload.codec import decode_payload
from amends.schemas.rules.amounts import Money, parse_amount
from amends.schemas.rules.data_flow import is_id, is_id_name
from amends.schemas.rules.incident_decisions import why_invalid_arguments


class Share(NamedTuple):
    """The part of a call's amount that its edited undo takes back, and the part that it leaves.

    `sent` is None if it is not known. `rest` is None unless a part is known to remain.
    """

    sent: Money | None
    rest: Money | None = None


def find_latest_arguments(step: Step) -> bytes | None:
    """Return the arguments with which a step's undo was last sent, or will be."""
    if step.undo is not None and step.undo.edit.arguments:
        return step.undo.edit.arguments.encode()
    return step.undo_arguments


def find_amount_sent(step: Step, contract: Contract | None, arguments: bytes) -> Money | None:
    """Return how much a step's undo takes back with an operator's arguments, or None if that is not known."""
    whole = step.amount
    if whole is None or contract is None or contract.undo is None:
        return None
    if why_invalid_arguments(arguments):
        return None
    given = decode_payload(arguments)
    recorded = {} if why_invalid_arguments(step.undo_arguments) else decode_payload(step.undo_arguments or b"")
    sources = contract.undo.arguments
    changed = [name for name in given | recorded if given.get(name) != recorded.get(name)]
    if contract.attributes.get(AMOUNT) not in sources.values():
        has_only_new_ids = all(_is_id(name, sources.get(name, ""), given.get(name)) for name in changed)
        return whole if has_only_new_ids else None
    if recorded and not changed:
        return whole
    amounts = set[Money | None]()
    for name, expression in sources.items():
        if expression == contract.attributes.get(AMOUNT):
            amounts.add(parse_amount(given.get(name), whole.currency, contract.attributes))
        elif expression == contract.attributes.get(CURRENCY) and str(given.get(name)).upper() != whole.currency:
            return None
    sent = amounts.pop() if len(amounts) == 1 else None
    return sent if sent is not None and sent.amount * whole.amount >= 0 else None


def _is_id(name: str, expression: str, value: object) -> bool:
    """Guess whether an argument only names a record. A number does so only under the name of an id."""
    is_shaped_like_id = isinstance(value, str) and value[:1].isalpha() and is_id(value)
    return is_shaped_like_id or is_id_name(name) or is_id_name(expression)


def find_share(step: Step, contract: Contract | None) -> Share | None:
    """Return what an edited undo has taken back or will take back, or None if no edit changes the call's amount."""
    undo = step.undo
    whole = step.amount
    if undo is None or not undo.edit.arguments or whole is None:
        return None
    if undo.state in CLOSED_UNDO and (undo.state is not UNDONE or undo.overlap.by_agent_at_ms):
        return None
    sent = find_amount_sent(step, contract, undo.edit.arguments.encode())
    if sent == whole:
        return None
    if undo.closed_by is ClosedBy.OPERATOR and undo.doubt:
        return Share(None)  # the operator has either found the edited attempt at the service, or reverted everything
    if undo.closed_by is not None:
        return None
    if sent is None or abs(sent.amount) > abs(whole.amount):
        return Share(sent)
    return Share(sent, Money(whole.amount - sent.amount, whole.currency))


def describe_edit(step: Step, contract: Contract | None) -> str:
    """Return a sentence that says who has edited a step's undo and what that means for its amount, or ""."""
    if step.undo is None or not step.undo.edit.arguments:
        return ""
    edited = f"{step.undo.edit.by} has changed the undo's arguments"
    share = find_share(step, contract)
    if share is None:
        return f"{edited}."
    if share.sent is None:
        return f"{edited}, so amends cannot tell how much of {step.amount} it takes back."
    rest = f", and leaves {share.rest} in effect" if share.rest else ""
    return f"{edited}: it is for {share.sent} instead of {step.amount}{rest}."


def describe_rest(step: Step, contract: Contract | None) -> str:
    """Return the residue of an edited undo, or "" if it leaves nothing of the call's amount."""
    share = find_share(step, contract)
    if share is None or (share.sent and not share.rest):
        return ""
    return f"{share.rest or 'possibly a part'} of {step.amount}, because an operator changed the undo's arguments"
