"""Make a workflow's concurrent updates of one DynamoDB item take turns.

Updates that overlap read the same before-image, and may reach DynamoDB in another order than the ledger shows. The undo
of each would then take the others for another writer's work and open an incident. The locks are local to the process,
and a call that has waited too long goes ahead, which risks only that incident.
"""

from __future__ import annotations

import asyncio
import os
import threading
import time
from collections.abc import AsyncIterator, Iterator, Mapping
from contextlib import asynccontextmanager, contextmanager
from typing import Any

from amends.producers.extension import find_handle
from amends.tools.calling.blocks import find_owner

Names = set[tuple[str, str, str]]
"""The workflow, table and key of each item."""

_WAIT_MAX_S = 30.0
_POLL_S = 0.005

_held: dict[tuple[str, str, str], int] = {}  # the thread that holds each item
_released = threading.Condition()


def _after_fork_in_child() -> None:
    global _released  # the threads that hold the locks do not exist in the child
    _released = threading.Condition()
    _held.clear()


os.register_at_fork(after_in_child=_after_fork_in_child)


def find_workflow_id() -> str:
    """Return the id of the workflow that the caller is in, or "" if there is none."""
    handle = find_handle(find_owner())
    return handle.config.workflow_id if handle is not None and handle.is_enforced else ""


@contextmanager
def locking_items(tool_name: str, parameters: Mapping[str, Any]) -> Iterator[None]:
    """Hold the locks of the items that a call updates. Blocks while the workflow's other calls hold one."""
    names = _name_items(tool_name, parameters)
    is_held = bool(names) and _acquire(names, _WAIT_MAX_S)
    try:
        yield
    finally:
        if is_held:
            _release(names)


@asynccontextmanager
async def locking_items_async(tool_name: str, parameters: Mapping[str, Any]) -> AsyncIterator[None]:
    """Like `locking_items`, without blocking the event loop."""
    names = _name_items(tool_name, parameters)
    deadline = time.monotonic() + _WAIT_MAX_S
    while not (is_held := _acquire(names, 0)) and time.monotonic() < deadline:  # noqa: ASYNC110 - threads release too
        await asyncio.sleep(_POLL_S)
    try:
        yield
    finally:
        if is_held:
            _release(names)


def _name_items(tool_name: str, parameters: Mapping[str, Any]) -> Names:
    if tool_name == "aws.dynamodb.update_item":
        updates = [parameters]
    elif tool_name == "aws.dynamodb.transact_write_items":
        updates = [each["Update"] for each in parameters.get("TransactItems", ()) if "Update" in each]
    else:
        return set()
    if not (workflow := find_workflow_id()):
        return set()
    return {(workflow, each.get("TableName", ""), repr(sorted(each.get("Key", {}).items()))) for each in updates}


def _acquire(names: Names, within_s: float) -> bool:
    """Take all locks or none. A holder in this thread, such as another task, cannot release one during a wait."""
    thread = threading.get_ident()
    with _released:
        _released.wait_for(lambda: all(_held.get(name, thread) == thread for name in names), within_s)
        is_free = not any(name in _held for name in names)
        if is_free:
            _held.update(dict.fromkeys(names, thread))
        return is_free


def _release(names: Names) -> None:
    with _released:
        for name in names:
            _held.pop(name, None)
        _released.notify_all()
