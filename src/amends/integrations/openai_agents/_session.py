"""What amends writes to a session and reads from it. A session has no place for either, other than an item."""

from __future__ import annotations

import re
from collections.abc import Iterable
from itertools import dropwhile
from typing import Any
from zlib import crc32

from amends.common.wording.notes import NOTE_MARK

# Users' sessions store this text, so do not reword it.
_MARKER = re.compile(r"\[amends task (\w+): bookkeeping, not a message from the user\]")
_BOOKMARK_ITEMS = 6
ITEMS_MAX = 100
"""How many of a session's last items are searched."""


def build_item(text: str) -> dict[str, str]:
    """Return an item of amends' own. Some providers reject a system message inside a conversation."""
    return {"role": "user", "content": text}


async def mark_open_task(session: Any, task: str) -> None:
    """Add the item that names a task that is kept open."""
    await session.add_items([build_item(f"[amends task {task}: bookkeeping, not a message from the user]")])


async def find_open_task(session: Any) -> str | None:
    """Return the task that was kept open after the model's last answer. A stream may have saved its input since."""
    for item in reversed(await session.get_items(ITEMS_MAX)):
        if item.get("role") == "assistant":
            break
        if found := _MARKER.fullmatch(read_text(item)):
            return found[1]
    return None


def read_text(item: Any) -> str:
    """Return the text of a user's message, or "" for any other item."""
    return _read_content(item) if item.get("role") == "user" else ""


def _read_content(item: Any) -> str:
    content = item.get("content") or ""
    if isinstance(content, list):  # as OpenAI's Conversations API returns it
        return "".join(part.get("text", "") for part in content)
    return str(content)


def list_results(items: Iterable[Any]) -> list[str]:
    """Return the ids of the calls that have a result."""
    return [item.get("call_id", "") for item in items if "output" in item]


def read_notes(items: Iterable[Any]) -> str:
    """Return the text of all notes."""
    return "\n".join(text for text in map(read_text, items) if text.startswith(NOTE_MARK))


def build_bookmark(items: Iterable[Any]) -> str:
    """Return the fingerprints of a conversation's last items. One or two would not do, because they may recur."""
    return " ".join(_list_fingerprints(items)[-_BOOKMARK_ITEMS:])


def has_bookmark(items: list[Any], bookmark: str) -> bool:
    """Return whether a session still has a bookmark's items, or has been compacted.

    An edit removes the newest items, whereas trimming or a summary removes the oldest. The session may therefore have
    only the last of those items, and a failed task may have added others.
    """
    wanted = bookmark.split()
    found = _list_fingerprints(items)
    known = list(dropwhile(lambda each: each not in wanted, found))
    fewest = 2 if known == found else 4  # after other items, a single exchange may be an earlier, equal one
    begins_within = any(known[:count] == wanted[-count:] for count in range(fewest, len(wanted)))
    is_compacted = any(item.get("type") == "compaction" for item in items)
    return is_compacted or begins_within or bookmark in " ".join(found)


def _list_fingerprints(items: Iterable[Any]) -> list[str]:
    """Leave out what a session and a run's result have in different places, or may drop: notes and reasoning."""
    texts = (item.get("call_id") or _read_content(item) for item in items if item.get("type") != "reasoning")
    kept = (text for text in texts if not text.startswith(NOTE_MARK))
    return [format(crc32(text.encode(errors="backslashreplace")), "08x") for text in kept]
