import trips

import amends

CUSTOMER = "input.config.configurable.customer"

seats = amends.contract("change_seat", effect="reversible", resources=[CUSTOMER], label="the change to seat {seat}")
extras = amends.contract(
    "book_extra", effect="compensable", refused_when="starts_with(output, 'Sorry')", label="your {extra}"
)


@seats.capture(writes="input.seat")
def read_seat(config: dict) -> str:
    return trips.read_seat(config["configurable"]["customer"])


@seats.restore(arguments={"customer": CUSTOMER, "seat": "captured"})
def restore_seat(customer: str, seat: str) -> None:
    trips.write_seat(customer, seat)


@extras.undo(arguments={"customer": CUSTOMER, "extra": "input.extra"})
def cancel_extra(customer: str, extra: str) -> None:
    trips.remove_extra(customer, extra)
