"""Names a task that is kept open in its session, which has no place for that other than an item."""

from __future__ import annotations

import re
from typing import Any

# Users' sessions store this text, so do not reword it.
_MARKER = re.compile(r"\[amends task (\w+): bookkeeping, not a message from the user\]")
_ITEMS_MAX = 100


async def mark_open_task(session: Any, task: str) -> None:
    """Add the item that names the task. Some providers reject a system message inside a conversation."""
    text = f"[amends task {task}: bookkeeping, not a message from the user]"
    await session.add_items([{"role": "user", "content": text}])


async def find_open_task(session: Any) -> str | None:
    """Return the task that was kept open after the model's last answer. A stream may have saved its input since."""
    for item in reversed(await session.get_items(_ITEMS_MAX)):
        if item.get("role") == "assistant":
            break
        content = item.get("content") if item.get("role") == "user" else None
        if isinstance(content, list) and len(content) == 1:  # as OpenAI's Conversations API returns it
            content = content[0].get("text")
        if isinstance(content, str) and (found := _MARKER.fullmatch(content)):
            return found[1]
    return None
