"""Refund the part of a charge that one call took, and check that it is refunded.

If the call took all the money of a charge, every refund counts towards its undo, from any caller. If the charge has
other captures too, the undo marks its refund, and a refund without a mark may have been meant for any of them.
"""

from __future__ import annotations

from dataclasses import dataclass

from amends.integrations.catalog.service import Json, NoEffectError, Service
from amends.integrations.catalog.stripe.api import UNDO_FIELD, error_field, id_of, list_all, retrieve
from amends.tools.answers import Accepted, InUse, NotUndone, StillThere, Undone, Unknown
from amends.tools.runner import current_step, is_dry_check

Reversal = Undone | Accepted | NotUndone | InUse
Check = Undone | StillThere | Unknown

PROCESSING_RETRY = "1h"

_CAPTURE_WAIT_S = 8  # doubled at each attempt, so that ten attempts outlast Stripe's hour
_OPEN = ("pending", "requires_action")
_FAILED = ("failed", "canceled")


def charge_of(intent: Json) -> object:
    """Return the id of a payment intent's latest charge, or None."""
    listed = (intent.get("charges") or {}).get("data") or [None]  # API versions before 2022-11-15
    return id_of(intent.get("latest_charge") or listed[0])


@dataclass(frozen=True, slots=True)
class Share:
    """The money that one call took with a charge.

    Attributes:
        mark: What the undo's refund has in its metadata: the step's id, because a caller may use a key again.
        amount: None if the call took, or placed a hold for, the whole charge.
        is_open: Whether more can still be captured. Stripe does not call such a charge `refunded`.
    """

    stripe: Service
    charge: Json
    mark: str
    amount: int | None = None
    is_open: bool = False

    @classmethod
    def of_intent(cls, stripe: Service, intent: Json, mark: str, amount: int | None = None) -> Share:
        """Return a share of the latest charge of a payment intent."""
        charge = retrieve(stripe, "charges", charge_of(intent))
        return cls(stripe, charge, mark, amount, intent["status"] == "requires_capture")

    @property
    def left(self) -> int:
        """How much of the whole charge can still be refunded."""
        if self.charge["refunded"] or self.charge["status"] == "failed":
            return 0
        charge = self.charge
        return int((charge["amount_captured"] if self.is_open else charge["amount"]) - charge["amount_refunded"])

    def check(self) -> Check:
        """Check that the share is refunded."""
        refunds = self._list_refunds()
        id = self.charge["id"]
        if self._remaining_amount(refunds):
            return StillThere(f"{self.charge['amount_refunded']} of {self.charge['amount']} are refunded on {id}")
        own = [each for each in refunds if _mark_of(each) == self.mark]
        if any(each["status"] in _OPEN for each in (own if own and self._is_partial else refunds)):
            return Unknown(f"a refund of {id} is in progress")
        return Undone(f"{id} failed" if self.charge["status"] == "failed" else f"the call's part of {id} is refunded")

    def find_use(self) -> str | None:
        """Return why an operator has to decide on a share that is not refunded, or None."""
        id = self.charge["id"]
        refunds = self._list_refunds()
        if not self._remaining_amount(refunds):
            return None
        if self.charge.get("disputed"):
            return f"{id} is disputed, so the cardholder's bank may return the money too"
        if self._is_partial and (unmarked := [each["id"] for each in refunds if not _mark_of(each)]):
            return f"{id} has several captures, and the refund {unmarked[0]} may have returned this one"
        return None

    def refund(self) -> Reversal:
        """Refund the remaining amount of the share. For a charge that is not captured, that releases the hold."""
        charge = self.charge
        state = self.check()
        if not isinstance(state, StillThere):
            return state if isinstance(state, Undone) else Accepted(state.evidence)
        if not current_step().forced and (use := self.find_use()):
            return InUse(use)
        if charge["status"] == "pending":
            return NotUndone(f"{charge['id']} is pending and cannot be refunded yet", retry_after=PROCESSING_RETRY)
        if _is_being_split(charge) and not is_dry_check():  # a wait is no conflict
            wait_s = _CAPTURE_WAIT_S * 2 ** int(current_step().attempt)
            return NotUndone(f"the transfer or fee of {charge['id']} does not exist yet", retry_after=wait_s)
        fields: Json = {"charge": charge["id"], "metadata": {UNDO_FIELD: self.mark}}
        # Without an amount, Stripe refunds the remainder and localstripe the whole charge.
        if self._is_partial or self.is_open or "amount_captured" not in charge:
            fields["amount"] = self._remaining_amount(self._list_refunds())
        if charge.get("transfer"):
            fields["reverse_transfer"] = True
        if charge.get("application_fee"):
            fields["refund_application_fee"] = True
        return self._send(fields)

    def _send(self, fields: Json) -> Reversal:
        try:
            refund = self.stripe.send_form("POST", "/v1/refunds", fields, key=current_step().key)
        except NoEffectError as error:
            if error.status not in (400, 402):
                raise
            return NotUndone(f"{error} ({error_field(error, 'code') or 'no code'})", key_refused=True)
        message = f"refund {refund['id']} is {refund['status']}"
        if refund["status"] in _FAILED:
            return NotUndone(message, retryable=False, key_refused=True)
        return Undone(message) if refund["status"] == "succeeded" else Accepted(message)

    @property
    def _is_partial(self) -> bool:
        return self.amount is not None and self.amount < self.charge.get("amount_captured", 0)

    def _remaining_amount(self, refunds: list[Json]) -> int:
        if self.amount is None or not self._is_partial:
            return self.left
        refunded = sum(each["amount"] for each in refunds if _mark_of(each) == self.mark)
        left = min(self.left, self.charge["amount_captured"] - self.charge["amount_refunded"])
        return int(max(0, min(self.amount - refunded, left)))

    def _list_refunds(self) -> list[Json]:
        if not self.charge["amount_refunded"]:
            return []
        listed = list_all(self.stripe, "refunds", {"charge": self.charge["id"]})
        return [each for each in listed if each["status"] not in _FAILED]


def _is_being_split(charge: Json) -> bool:
    """Return whether an asynchronous capture has yet to create a Connect charge's transfer or application fee.

    Stripe takes up to an hour. A refund before then could not reverse them, and would leave the money with the seller.
    """
    is_connect = charge.get("transfer_data") or charge.get("application_fee_amount")
    return bool(is_connect and charge["captured"] and not charge.get("balance_transaction"))


def _mark_of(refund: Json) -> object:
    return (refund.get("metadata") or {}).get(UNDO_FIELD)


def is_paid_or_held(stripe: Service, intent: Json) -> bool:
    """Return whether a payment intent keeps or holds money, or is about to."""
    if intent["status"] == "succeeded":
        return bool(Share.of_intent(stripe, intent, "").left)
    return intent["status"] in ("requires_action", "processing", "requires_capture")
