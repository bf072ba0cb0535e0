"""What the tutorial teaches: an effect class, an undo and `HttpRefusal`, around unchanged tools."""

from __future__ import annotations

from typing import Any

from amends.tools import HttpRefusal, compensable, irreversible
from bench.fleet import application
from bench.fleet.application import BOOKINGS, CHARGES, send
from bench.fleet.scenario import Action


@compensable("pay.charge", refused_by=(HttpRefusal,))
def charge(job: str, offer: int) -> Any:
    return application.charge(job, offer)


@charge.undo(arguments={"job": "input.job", "id": "output.id"}, refused_by=(HttpRefusal,))
def refund(job: str, id: str) -> None:
    send("DELETE", f"{CHARGES}/{job}/{id}")


@compensable("hotel.book", refused_by=(HttpRefusal,))
def book(job: str, offer: int) -> Any:
    return application.book(job, offer)


@book.undo(arguments={"job": "input.job", "id": "output.id"}, refused_by=(HttpRefusal,))
def cancel(job: str, id: str) -> None:
    send("DELETE", f"{BOOKINGS}/{job}/{id}")


@irreversible("mail.send", refused_by=(HttpRefusal,))
def send_mail(job: str, offer: int) -> Any:
    return application.send_mail(job, offer)


TOOLS = {**application.TOOLS, Action.CHARGE: charge, Action.BOOK: book, Action.MAIL: send_mail}
REQUESTS = ()
