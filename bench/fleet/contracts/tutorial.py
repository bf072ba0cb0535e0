"""What the tutorial teaches: an effect class, an undo and `HttpRefusal`, around unchanged tools."""

from __future__ import annotations

from typing import Any

from amends.tools import HttpRefusal, compensable, irreversible
from bench.fleet import application
from bench.fleet.application import BOOKINGS, CHARGES, send
from bench.fleet.scenario import Action


@compensable("pay.charge", refused_by=(HttpRefusal,))
def charge(job: str) -> Any:
    return application.charge(job)


@charge.undo(arguments={"job": "input.job", "id": "output.id"}, refused_by=(HttpRefusal,))
def refund(job: str, id: str) -> None:
    send("DELETE", f"{CHARGES}/{job}/{id}")


@compensable("hotel.book", refused_by=(HttpRefusal,))
def book(job: str) -> Any:
    return application.book(job)


@book.undo(arguments={"job": "input.job", "id": "output.id"}, refused_by=(HttpRefusal,))
def cancel(job: str, id: str) -> None:
    send("DELETE", f"{BOOKINGS}/{job}/{id}")


@irreversible("mail.send", refused_by=(HttpRefusal,))
def send_mail(job: str) -> Any:
    return application.send_mail(job)


TOOLS = {**application.TOOLS, Action.CHARGE: charge, Action.BOOK: book, Action.MAIL: send_mail}
REQUESTS = ()
