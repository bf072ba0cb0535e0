from pathlib import Path

import amends


@amends.compensable("hotel.book", label="the booking in {city}", refused_when="output.status == 'sold out'")
def book_hotel(city: str, *, key: str = amends.KEY) -> dict[str, str]:
    """Book a hotel."""
    if city == "Atlantis":
        return {"status": "sold out"}
    Path(f"{key}.booking").write_text(f"{city}\n")
    return {"id": key}


@book_hotel.undo(arguments={"booking": "output.id", "city": "input.city"}, idempotency="natural")
def cancel(booking: str, city: str) -> None:
    Path(f"{booking}.booking").unlink(missing_ok=True)


@book_hotel.probe
def find(step: amends.Step) -> amends.Present | amends.Absent:
    return amends.Present({"id": step.key}) if Path(f"{step.key}.booking").exists() else amends.Absent()


@book_hotel.verify
def check(booking: str, city: str) -> amends.Undone | amends.StillThere | amends.InUse:
    file = Path(f"{booking}.booking")
    if not file.exists():
        return amends.Undone()
    if "hotel.move" in amends.current_step().undone_first:  # This turn has changed the city. That tool's check decides.
        return amends.StillThere()
    return amends.StillThere() if file.read_text() == f"{city}\n" else amends.InUse("the city was changed")
