"""A fake carrier that creates and voids shipping labels and sends email. It runs as its own process.

Creating a label takes no Idempotency-Key, so a repeated request buys a second label, but a label can be found by its
`reference`. Voiding takes a key. Voiding a label again with a *new* key refunds it again, which the history shows. An
email cannot be recalled.
"""

from __future__ import annotations

import uuid

from amends.local.story.http_service import Reply, Request, Routes, new_id, run

SCHEMA = """
CREATE TABLE IF NOT EXISTS labels (
  id TEXT PRIMARY KEY, order_id TEXT NOT NULL, address TEXT NOT NULL, reference TEXT NOT NULL, state TEXT NOT NULL);
CREATE TABLE IF NOT EXISTS mails (id TEXT PRIMARY KEY, order_id TEXT NOT NULL, recipient TEXT NOT NULL);
"""


def make_label(request: Request) -> Reply:
    order = str(request.body["order"])
    address = str(request.body["address"])
    reference = str(request.body.get("reference", ""))
    identity = new_id("lbl")
    request.database.execute("INSERT INTO labels VALUES (?, ?, ?, ?, 'bought')", (identity, order, address, reference))
    request.record("label bought", identity, order, reference=reference)
    return Reply(201, {"id": identity, "order": order, "tracking": f"TRK{uuid.uuid4().int % 10**10:010d}"})


def void_label(request: Request) -> Reply:
    found = request.find("labels")
    if found is None:
        return Reply(404, {"error": f"no label {request.parts[0]}"})
    request.database.execute("UPDATE labels SET state = 'void' WHERE id = ?", request.parts)
    request.record("label voided", found["id"], found["order_id"])
    return Reply(200, {"id": found["id"], "state": "void"})


def show_label(request: Request) -> Reply:
    found = request.find("labels")
    return Reply(404, {"error": "no such label"}) if found is None else Reply(200, dict(found))


def list_labels(request: Request) -> Reply:
    return request.list_rows("labels", "reference")


def send_mail(request: Request) -> Reply:
    order = str(request.body["order"])
    recipient = str(request.body["recipient"])
    identity = new_id("mail")
    request.database.execute("INSERT INTO mails VALUES (?, ?, ?)", (identity, order, recipient))
    request.record("mail sent", identity, order)
    return Reply(201, {"id": identity, "order": order})


ROUTES = Routes(
    SCHEMA,
    {
        "POST /labels": make_label,
        "GET /labels": list_labels,
        "GET /labels/{}": show_label,
        "POST /labels/{}/void": void_label,
        "POST /mails": send_mail,
    },
    keyed=frozenset({"POST /labels/{}/void", "POST /mails"}),
)

if __name__ == "__main__":
    run("shipping", ROUTES)
