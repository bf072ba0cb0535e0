"""The tools as a careful developer writes them without amends: each is safe to repeat."""

from __future__ import annotations

from collections.abc import Callable, Mapping
from typing import Any

from amends.producers import current_run_id
from amends.tools import OutsideWorkflow
from bench.fleet.delivery import DELIVERY
from bench.fleet.scenario import Action, Mishap
from bench.fleet.world import World

Tools = Mapping[Action, Callable[..., Any]]

CHARGES = "http://pay.test/charges"
BOOKINGS = "http://hotel.test/bookings"
MAILS = "http://mail.test/mails"


def make_key(job: str, action: Action) -> str:
    """Return the application's own idempotency key for an effect that a rollback can undo."""
    try:
        return f"{job}-{action}-{current_run_id()}"
    except OutsideWorkflow:  # without amends, all deliveries of a job share the key
        return f"{job}-{action}"


def send(method: str, url: str, key: str = "", **body: object) -> Any:
    headers = {"Idempotency-Key": key} if key else {}
    response = World.current.http.request(method, url, headers=headers, json=body or None)
    return response.raise_for_status().json()


def save_order(job: str) -> str:
    with World.current.transaction() as database:
        inserted = database.execute("insert into orders values (%s, 'new') on conflict do nothing", [job])
        if inserted.rowcount:
            database.execute("update stock set reserved = reserved + 1")
        DELIVERY.get().risk(Mishap.KILL_BEFORE_EFFECT, Action.ORDER)
    DELIVERY.get().risk(Mishap.KILL_AFTER_EFFECT, Action.ORDER)
    return "The order is saved."


def charge(job: str, offer: int) -> Any:
    key = make_key(job, Action.CHARGE)
    return send("POST", f"{CHARGES}/{job}", key, reference=key, offer=offer)


def set_plan(job: str) -> Any:
    return send("PATCH", f"{World.current.crm_url}/contacts/{job}", plan="pro")


def book(job: str, offer: int, key: str = "") -> Any:
    key = key or make_key(job, Action.BOOK)
    return send("POST", f"{BOOKINGS}/{job}", key, reference=key, offer=offer)


def send_mail(job: str, offer: int, reference: str = "") -> Any:
    # No rollback takes a mail back, so all runs of a job must share this key.
    return send("POST", f"{MAILS}/{job}", f"{job}-mail", reference=reference, offer=offer)


TOOLS: Tools = {
    Action.ORDER: save_order,
    Action.CHARGE: charge,
    Action.PLAN: set_plan,
    Action.BOOK: book,
    Action.MAIL: send_mail,
}
