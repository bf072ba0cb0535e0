"""Everything that the manual offers: refusals, keys, probes and verify handlers.

The payment is an intercepted request with the application's own key, as with Stripe. The booking takes amends' key.
"""

from __future__ import annotations

from typing import Any

from amends.tools import (
    KEY,
    Absent,
    HttpRefusal,
    Present,
    Step,
    StillThere,
    Undone,
    compensable,
    contract,
)
from bench.fleet import application
from bench.fleet.application import BOOKINGS, CHARGES, MAILS, send
from bench.fleet.scenario import Action

charge = contract(
    "pay.charge",
    effect="compensable",
    key_ttl="24h",
    request={
        "method": "POST",
        "url": CHARGES + "/{job}",
        "key_header": "Idempotency-Key",
        "replay_header": "Idempotent-Replayed",
        "on_replay": {"url": "{base}/charges/{input.path.job}/{output.id}", "undone_when": "body.is_cancelled"},
    },
)


@charge.undo(arguments={"job": "input.path.job", "id": "output.id"}, key_ttl="24h", refused_by=(HttpRefusal,))
def refund(job: str, id: str, *, key: str = KEY) -> None:
    send("DELETE", f"{CHARGES}/{job}/{id}", key)


@charge.probe
def find_charge(step: Step) -> Present | Absent:
    return _search(f"{CHARGES}/{step.input['path']['job']}", step.key)


@charge.verify
def check_refund(job: str, id: str) -> Undone | StillThere:
    return _check_cancelled(f"{CHARGES}/{job}/{id}")


@compensable("hotel.book", key_ttl="24h", refused_by=(HttpRefusal,))
def book(job: str, offer: int, *, key: str = KEY) -> Any:
    return application.book(job, offer, key)


@book.undo(arguments={"job": "input.job", "id": "output.id"}, key_ttl="24h", refused_by=(HttpRefusal,))
def cancel(job: str, id: str, *, key: str = KEY) -> None:
    send("DELETE", f"{BOOKINGS}/{job}/{id}", key)


@book.probe
def find_booking(step: Step) -> Present | Absent:
    return _search(f"{BOOKINGS}/{step.input['job']}", step.key)


@book.verify
def check_cancellation(job: str, id: str) -> Undone | StillThere:
    return _check_cancelled(f"{BOOKINGS}/{job}/{id}")


@compensable("mail.send", key_ttl="24h", refused_by=(HttpRefusal,))
def send_mail(job: str, offer: int, *, key: str = KEY) -> Any:
    return application.send_mail(job, offer, reference=key)


@send_mail.undo(idempotency="natural", commutes=True, residue="the customer has the mail")
def keep_mail() -> None:
    """Leave the mail. Its key is the job's, so a retry sends no second one."""


@send_mail.probe
def find_mail(step: Step) -> Present | Absent:
    return _search(f"{MAILS}/{step.input['job']}", step.key)


def _search(url: str, key: str) -> Present | Absent:
    for row in send("GET", url):
        if row["reference"] == key:
            return Present(row)
    return Absent()


def _check_cancelled(url: str) -> Undone | StillThere:
    return Undone() if send("GET", url)["is_cancelled"] else StillThere()


TOOLS = {**application.TOOLS, Action.BOOK: book, Action.MAIL: send_mail}
REQUESTS = (charge,)
