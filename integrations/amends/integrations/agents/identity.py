"""Derives workflow ids, such that any process derives the same id for the same task. No I/O."""

from __future__ import annotations

import hashlib
from collections.abc import Callable

from amends.producers.extension import WORKFLOW_ID_BYTES_MAX

Chosen = str | Callable[[str | None, str | None], str] | None


def task_workflow_id(chosen: Chosen, thread: str | None, task: str | None, random: str) -> str:
    """Return the id of a task's workflow. `chosen` is the `workflow_id` option; `random` stands in for no task."""
    if chosen is not None:
        return chosen if isinstance(chosen, str) else chosen(thread, task)
    return join_id(thread, task or random)


def join_id(*parts: str | None) -> str:
    """Join the parts that are present. An id that would be too long ends in a digest of the whole."""
    whole = "/".join(str(part) for part in parts if part is not None and part != "")
    raw = whole.encode(errors="backslashreplace")
    if len(raw) <= WORKFLOW_ID_BYTES_MAX:
        return raw.decode()
    return f"{raw[:400].decode(errors='ignore')}/{hashlib.sha256(raw).hexdigest()[:32]}"
