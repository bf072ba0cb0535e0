"""Reads the turns of a thread for an undo, and finds the tries of one turn. No I/O.

The thread's index has the statuses of its latest turns. Its history names up to 1,000 older ones, which are looked up
only if a request needs them.
"""

from __future__ import annotations

from collections.abc import Generator, Iterable
from typing import Any, NamedTuple

from amends.schemas._record import replace
from amends.schemas.commands import StatusRecord
from amends.schemas.rules.threads import OLDER_TURNS_MAX, Access, OlderTurn, ThreadHistory, order_of
from amends.schemas.rules.undo_requests import read_offer, shorten

type Flow[T] = Generator[Any, Any, T]


class LookUp(NamedTuple):
    """Ask the processor for a workflow's status. Result: `StatusRecord` or None."""

    workflow_id: str


class LookUpAll(NamedTuple):
    """Ask for several statuses at once. Result: by id, a `StatusRecord` or None."""

    ids: list[str]


class ListThread(NamedTuple):
    """Read a thread's index. Result: a list of `StatusRecord`, and the thread's `ThreadHistory`."""

    key: str


class Turns:
    """The turns of a thread that a user reaches.

    Attributes:
        listed: Those whose statuses have been read, by id and oldest first.
        older: The others, by id and oldest first. One stays here if its processor has evicted it.
    """

    def __init__(
        self, access: Access, tasks: Iterable[StatusRecord] = (), history: ThreadHistory | None = None
    ) -> None:
        turns, self.forgotten_to = history or ThreadHistory()
        self.is_full = len(turns) >= OLDER_TURNS_MAX
        self.older = {each.workflow_id: each for each in turns if access.includes(each.user)}
        self.listed: dict[str, StatusRecord] = {}
        self._access = access
        self._add(tasks)

    def _add(self, tasks: Iterable[StatusRecord]) -> None:
        for task in tasks:
            self.older.pop(task.workflow_id, None)
            if self._access.reaches(task) and not task.parent_workflow_id:
                self.listed[task.workflow_id] = task
        self.listed = {each.workflow_id: each for each in sorted(self.listed.values(), key=order_of)}

    def read(self, turns: Iterable[OlderTurn]) -> Flow[list[StatusRecord]]:
        """Add older turns to `listed`, and return the statuses that were found."""
        ids = [each.workflow_id for each in turns]
        found = (yield LookUpAll(ids)) if ids else {}
        # As for the other listed turns, `folded_to` shows whether an intent has reached the index.
        self._add(replace(it, folded_to=self.older[id].folded_to) for id, it in found.items() if it)
        return [it for id, it in found.items() if id in self.listed]

    def read_named(self, id: str) -> Flow[None]:
        """Read the older turns that have this id, or have answered the message with this id."""
        message = shorten(id)
        yield from self.read(it for it in self.older.values() if it.workflow_id == id or it.message == message)

    def read_tries(self, own: StatusRecord) -> Flow[None]:
        """Read the older turns that `find_tries` needs."""
        seen: list[StatusRecord] = []
        while self.older and (tries := find_tries(own, list(self.listed.values()))) != seen:
            seen = tries
            yield from self.read(each for task in tries for each in self._list_linked(task))

    def _list_linked(self, task: StatusRecord) -> list[OlderTurn]:
        name = shorten(task.workflow_id)
        offer = read_offer(task)
        linked = [it for it in self.older.values() if name in it.continues]
        if offer and offer.continues:
            linked += [it for id, it in self.older.items() if shorten(id) in offer.continues]
        return linked

    def has_lost_try(self, tries: list[StatusRecord]) -> bool:
        """Return whether these tries continue one that has expired or exceeded the limit. `read_tries` comes first."""
        named = {name for offer in map(read_offer, tries) if offer for name in offer.continues.split()}
        may_have_lost = any(self.forgotten_to) or bool(self.older)
        return may_have_lost and not named.issubset(map(shorten, self.listed))

    def list_older_after(self, order: tuple[int, int]) -> list[OlderTurn]:
        return [each for each in self.older.values() if each.order > order]


def find_tries(own: StatusRecord, others: list[StatusRecord]) -> list[StatusRecord]:
    """Return a task, those that it has continued, and those that have continued any of them."""
    tries = [own]
    for task in tries:  # The list grows.
        tries += [it for it in others if it not in tries and (_continues(it, task) or _continues(task, it))]
    return tries


def _continues(task: StatusRecord, earlier: StatusRecord) -> bool:
    offer = read_offer(task)
    return offer is not None and shorten(earlier.workflow_id) in offer.continues
