import trips

import amends

CUSTOMER = "input.config.configurable.customer"
# A resource names what a call changes. With the customer alone, a later hotel would keep a seat from being undone.
SEAT = f"join('/', ['seat', {CUSTOMER}])"
EXTRA = f"join('/', ['extra', {CUSTOMER}, input.extra])"

seats = amends.contract("change_seat", effect="reversible", resources=[SEAT], label="the change to seat {seat}")
extras = amends.contract(
    "book_extra",
    effect="compensable",
    resources=[EXTRA],
    refused_when="starts_with(output, 'Sorry')",
    label="your {extra}",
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
