"""A fake travel service that books flights and hotels, and has no cars left. It runs as its own process.

Booking takes no Idempotency-Key, but a booking can be found by its `reference`. Cancelling takes a key. Cancelling
again with a *new* key refunds the booking again, which the history shows.
"""

from __future__ import annotations

from amends.local.story.http_service import Reply, Request, Routes, new_id, run

URL_VARIABLE = "STORY_BOOKINGS_URL"
SCHEMA = """
CREATE TABLE IF NOT EXISTS bookings (
  id TEXT PRIMARY KEY, trip TEXT NOT NULL, kind TEXT NOT NULL, city TEXT NOT NULL, reference TEXT NOT NULL);
"""


def book(request: Request) -> Reply:
    trip, kind, city, reference = (str(request.body[name]) for name in ("trip", "kind", "city", "reference"))
    if kind not in ("flight", "hotel"):
        return Reply(409, {"error": f"no {kind}s left in {city}"})
    identity = new_id("bkg")
    request.database.execute("INSERT INTO bookings VALUES (?, ?, ?, ?, ?)", (identity, trip, kind, city, reference))
    request.record(f"{kind} booked", identity, trip)
    return Reply(201, {"id": identity})


def cancel(request: Request) -> Reply:
    found = request.find("bookings")
    if found is None:
        return Reply(404, {"error": f"no booking {request.parts[0]}"})
    request.record(f"{found['kind']} cancelled", found["id"], found["trip"])
    return Reply(200, {"id": found["id"]})


def find(request: Request) -> Reply:
    rows = request.database.execute("SELECT * FROM bookings WHERE reference = ?", (request.query.get("reference"),))
    return Reply(200, [dict(row) for row in rows])


ROUTES = Routes(
    SCHEMA,
    {"POST /bookings": book, "GET /bookings": find, "POST /bookings/{}/cancel": cancel},
    keyed=frozenset({"POST /bookings/{}/cancel"}),
)

if __name__ == "__main__":
    run("bookings", ROUTES)
