"""Places the note about earlier tasks in a run's input, and tells it from the user's messages."""

from __future__ import annotations

from collections.abc import Callable, Iterable, Sequence
from itertools import takewhile
from typing import Any

from amends.integrations.agents.conversation.differences import NOTE_MARK


def insert_note(items: Sequence[Any], note: object, is_result: Callable[[Any], object]) -> list[Any]:
    """Put a note after any leading tool results, because providers reject a text between a call and its result."""
    results = list(takewhile(is_result, items))
    return [*results, note, *items[len(results) :]]


def is_asked_once(prompts: Iterable[object]) -> bool:
    """Return whether a conversation's last prompt is its only copy. A duplicate delivery follows the first one."""
    own = [each for each in prompts if each and not str(each).startswith(NOTE_MARK)]
    return not own or own.count(own[-1]) == 1
