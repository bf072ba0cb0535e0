"""Tools whose contracts ask for an operator's approval."""

from tests.frameworks import travel
from tests.frameworks.trips import Trip, call
from tests.frameworks.world import World

from amends.tools import irreversible


def pay(amount: int) -> dict:
    """Pay for the trip."""
    World().receive(f"payment {amount}")
    return World().book(f"payment {amount}")


@irreversible("travel.tip", approval="1h")
def tip(amount: int) -> dict:
    """Tip the guide."""
    World().receive(f"tip {amount}")
    return World().book(f"tip {amount}")


def check_out(amount: int) -> str:
    """Book the hotel and tip the guide."""
    travel.book_hotel("Rome")
    tip(amount)
    return "checked out"


RULES = {
    "pay": {"effect": "irreversible", "approval": "1h"},
    "check_out": {"effect": "none"},
    "delegate": {"effect": "none"},
}


def payment(amount=5):
    return call("pay", amount=amount)


def paying_trip(driver, *turns, tools=(), **options):
    contracts = [*travel.CONTRACTS, {"tools": RULES}]
    return Trip(driver, *turns, tools=[pay, tip, check_out, *tools], contracts=contracts, **options)
