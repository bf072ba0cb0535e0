"""What amends writes to a session and reads from it. A session has no place for either, other than an item."""

from __future__ import annotations

import re
from collections.abc import Iterable
from itertools import pairwise
from typing import Any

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


def list_endings(items: Iterable[Any]) -> list[str]:
    """Return a fingerprint of each item together with the one before it, because an answer alone may recur."""
    return [str(hash(pair)) for pair in pairwise(item.get("call_id") or _read_content(item) for item in items)]
