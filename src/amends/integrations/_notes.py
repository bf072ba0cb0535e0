"""Places the note about earlier tasks in a run's input, and tells it from the user's messages."""

from __future__ import annotations

from collections.abc import Callable, Iterable, Sequence
from copy import copy
from typing import Any

from amends.common.wording.notes import NOTE_MARK

_NOTE = object()


def insert_note(items: Sequence[Any], note: object, is_result: Callable[[Any], object]) -> list[Any]:
    """Put a note before the newest message, but after a result, because providers reject a text before that."""
    at = len(items) if not items or is_result(items[-1]) else len(items) - 1
    return [*items[:at], note, *items[at:]]


def without_notes[T](messages: Iterable[T]) -> list[T]:
    """Return a conversation without what amends has written for its model, to show it to a user.

    It takes the messages of any supported framework, as objects or dicts, and does not change them. Keep the notes in
    the conversation that the model gets.
    """
    return [kept for each in messages if (kept := _strip(each)) is not _NOTE]


def _strip(value: Any) -> Any:
    """Return a message or a part of one without its notes, or `_NOTE` if nothing else is left."""
    if isinstance(value, str):
        return _NOTE if value.startswith((NOTE_MARK, "[amends task ")) else value
    if isinstance(value, list):
        return without_notes(value) or _NOTE
    fields = value if isinstance(value, dict) else getattr(value, "__dict__", {})
    name = next(filter(fields.get, ("parts", "content", "contents", "blocks", "text")), None)
    if name is None or (kept := _strip(fields[name])) == fields[name]:
        return value
    if kept is _NOTE:
        return _NOTE
    changed = copy(value)
    (changed if isinstance(changed, dict) else vars(changed))[name] = kept
    return changed


def is_asked_once(prompts: Iterable[object]) -> bool:
    """Return whether a conversation's last prompt is its only copy. A duplicate delivery follows the first one."""
    own = [each for each in prompts if each and not str(each).startswith(NOTE_MARK)]
    return not own or own.count(own[-1]) == 1
