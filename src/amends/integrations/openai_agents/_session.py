"""What amends writes to a session and reads from it. A session has no place for either, other than an item."""

from __future__ import annotations

import re
from collections.abc import Iterable
from itertools import pairwise
from typing import Any
from zlib import crc32

from amends.integrations.agents.conversation.differences import NOTE_MARK

# Users' sessions store this text, so do not reword it.
_MARKER = re.compile(r"\[amends task (\w+): bookkeeping, not a message from the user\]")
_ITEMS_MAX = 100


def build_item(text: str) -> dict[str, str]:
    """Return an item of amends' own. Some providers reject a system message inside a conversation."""
    return {"role": "user", "content": text}


async def mark_open_task(session: Any, task: str) -> None:
    """Add the item that names a task that is kept open."""
    await session.add_items([build_item(f"[amends task {task}: bookkeeping, not a message from the user]")])


async def find_open_task(session: Any) -> str | None:
    """Return the task that was kept open after the model's last answer. A stream may have saved its input since."""
    for item in reversed(await session.get_items(_ITEMS_MAX)):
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


def list_evidence(items: Iterable[Any]) -> list[str]:
    """Return what tells a model of effects, oldest first: the ids of the calls that have a result, and the notes."""
    telling = (item for item in items if "output" in item or read_text(item).startswith(NOTE_MARK))
    return [item.get("call_id") or read_text(item) for item in telling]


def build_bookmark(items: list[Any]) -> str:
    """Return the fingerprints of a conversation's latest evidence and of its ending, or "" if it has no evidence."""
    evidence = list_evidence(items)
    return " ".join([_fingerprint(evidence[-1]), *_list_endings(items)[-1:]]) if evidence else ""


def shows_latest(items: Iterable[Any], bookmark: str) -> bool:
    """Return whether the items have the evidence that a bookmark names."""
    return bookmark.partition(" ")[0] in map(_fingerprint, reversed(list_evidence(items)))


def is_edited(stored: list[Any], bookmark: str) -> bool:
    """Return whether a session has lost its newest items. Trimming and compaction remove the oldest."""
    is_compacted = any(item.get("type") == "compaction" for item in stored)
    return not (is_compacted or shows_latest(stored, bookmark) or bookmark.partition(" ")[2] in _list_endings(stored))


def _list_endings(items: Iterable[Any]) -> list[str]:
    """Return a fingerprint of each item together with the one before it, because an answer alone may recur."""
    texts = (item.get("call_id") or _read_content(item) for item in items)
    without_notes = (text for text in texts if not text.startswith(NOTE_MARK))  # A result has them in another place.
    return [_fingerprint(first + second) for first, second in pairwise(without_notes)]


def _fingerprint(text: str) -> str:
    return format(crc32(text.encode(errors="backslashreplace")), "x")
