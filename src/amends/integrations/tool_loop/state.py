"""The text with which an application carries a task from one process to the next. No I/O."""

from __future__ import annotations

import re

from amends.schemas._record import Record

_FORMAT = re.compile(r"task-([0-9a-f]{32})-([0-9]{1,9})(?:-(.+))?", re.DOTALL)


class State(Record):
    """Where a task stands. Applications store its text, so every later release must be able to parse it.

    Attributes:
        responses: How many of the model's responses have had their calls answered. Some providers reuse tool-call ids,
            so only this number tells a resumed response from a new one that is equal.
    """

    thread: str | None
    task: str
    responses: int = 0

    def __str__(self) -> str:
        return f"task-{self.task}-{self.responses}" + (f"-{self.thread}" if self.thread else "")


def parse_state(argument: str, text: object, thread: str | None) -> State:
    """Return the state in `text`. Raises `ValueError` if it is none, or belongs to another thread than `thread`."""
    found = _FORMAT.fullmatch(text) if isinstance(text, str) else None
    if found is None:
        raise ValueError(f"{argument} must be the `state` of an earlier task, not {text!r}.")
    if thread and found[3] != thread:
        raise ValueError(f"{argument} is a task of the thread {found[3]!r}, so it cannot be used in {thread!r}.")
    return State(found[3], found[1], int(found[2]))
