"""The HTTP services and their books. Payments, bookings and mails take idempotency keys, and never forget one."""

from __future__ import annotations

import json
from collections import defaultdict
from collections.abc import Collection
from typing import Any

from httpx import Request, Response

from bench.fleet.scenario import Action

Row = dict[str, Any]

ACTIONS = {"charges": Action.CHARGE, "contacts": Action.PLAN, "bookings": Action.BOOK, "mails": Action.MAIL}


class Services:
    """Serves `/contacts/JOB`, and `/COLLECTION/JOB` with its items, so that every request names its job."""

    def __init__(self, sold_out: Collection[str]) -> None:
        self.contacts: dict[str, Row] = defaultdict(lambda: {"plan": "basic", "note": "none"})
        self.created: dict[tuple[str, Action], dict[str, Row]] = defaultdict(dict)
        self._replays: dict[str, Row] = {}
        self._sold_out = sold_out

    def answer(self, request: Request) -> Response:
        job, action = find_subject(request)
        body = json.loads(request.content or "{}")
        if action is Action.PLAN:
            self.contacts[job].update(body)
            return Response(200, json={"id": job, **self.contacts[job]})
        rows = self.created[job, action]
        if request.method == "POST":
            if action is Action.BOOK and job in self._sold_out:
                return Response(422, json={"error": "sold out"})
            return self._create(rows, request.headers["Idempotency-Key"], body)
        name = request.url.path.rpartition("/")[2]
        if name == job:
            return Response(200, json=list(rows.values()))
        if request.method == "DELETE":
            rows[name]["is_cancelled"] = True
        return Response(200, json=rows[name])

    def _create(self, rows: dict[str, Row], key: str, body: Row) -> Response:
        if key in self._replays:  # as at Stripe, the first answer is repeated even after a refund
            return Response(201, json=self._replays[key], headers={"Idempotent-Replayed": "true"})
        row = {"id": f"obj_{len(self._replays):08}", "is_cancelled": False, **body}
        rows[row["id"]] = row
        self._replays[key] = dict(row)
        return Response(201, json=row)


def find_subject(request: Request) -> tuple[str, Action]:
    """Return the job and the action that a request concerns."""
    parts = request.url.path.split("/")
    return parts[2], ACTIONS[parts[1]]
