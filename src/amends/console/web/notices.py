"""Carries the result of a form across the redirect that follows it.

The address holds only a random key, so a crafted link cannot put words into the console's mouth.
"""

from __future__ import annotations

import secrets
from dataclasses import dataclass

from fastapi import Request
from fastapi.responses import RedirectResponse

from amends.common.clock import wall_ms
from amends.console.store.database import Database
from amends.console.store.database.expiring_values import ExpiringValues
from amends.console.web.links import with_query

KEPT_MS = 3_600_000


@dataclass(frozen=True, slots=True)
class Notice:
    """A message at the top of a page."""

    tone: str
    title: str
    text: str
    workflow_id: str = ""  # the workflow of the decision that it confirms
    at_ms: int = 0


class Mailbox[T]:
    """The recent results of one kind, by random key. They are in the database, so any replica can show them."""

    def __init__(self, database: Database, kind: str, shape: type[T]) -> None:
        self._items = ExpiringValues(database, kind, shape)

    def put(self, item: T) -> str:
        """Keep an item and return its key."""
        key = secrets.token_urlsafe(9)
        self._items.put(key, item, wall_ms() + KEPT_MS)
        return key

    def get(self, key: str) -> T | None:
        """Return an item, or None if it has expired."""
        return self._items.get(key, wall_ms())


def redirect_with_notice(request: Request, url: str, notice: Notice) -> RedirectResponse:
    """Redirect to a page that shows `notice`."""
    return RedirectResponse(with_query(url, notice=request.app.state.notices.put(notice)), 303)
