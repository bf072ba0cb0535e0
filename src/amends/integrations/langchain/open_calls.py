"""Answers the calls that a stopped turn has stored without a result, because providers reject such a conversation.

Only a model's request gets the answers. The checkpoints stay as they are, so that a Retry can still run those calls.
"""

from __future__ import annotations

from collections.abc import Iterator, Mapping
from contextlib import suppress

from langchain_core.messages import AIMessage, BaseMessage, ToolCall, ToolMessage

from amends.common.wording.notes import OPEN_CALL, UNKNOWN, join_note
from amends.integrations._modes import Mode
from amends.integrations.agents.state.context import RunContext
from amends.tools.errors import LedgerUnavailable


async def load_answers(mode: Mode, run: RunContext, stored: list[BaseMessage], *, continues: bool) -> None:
    """Read what has become of the open calls. A graph that `continues` will itself run those at the end."""
    ids = [str(call["id"]) for _, call, is_last in _find_open(stored) if not (continues and is_last)]
    if not ids or run.earlier is None:
        return
    if not run.calls.is_enforced:  # Observe mode changes no request.
        return
    work = run.earlier.work
    work.open_calls = dict.fromkeys(ids, UNKNOWN)
    if run.is_ahead:
        return
    # If a provider reuses an id, the ledger may have another call under it.
    used = [call["id"] for each in stored if isinstance(each, AIMessage) for call in each.tool_calls]
    unique = [id for id in ids if used.count(id) == 1]
    with suppress(LedgerUnavailable):
        await mode.blocking(work.load_open_calls, unique, run.toolbox)


def insert_answers(messages: list[BaseMessage], answers: Mapping[str, str]) -> None:
    """Put each answer after its call, unless the application has given that call a result."""
    for at, call, _ in _find_open(messages):
        if answer := answers.get(str(call["id"])):
            result = ToolMessage(join_note([OPEN_CALL, answer]), tool_call_id=call["id"], name=call["name"])
            messages.insert(at + 1, result)


def _find_open(messages: list[BaseMessage]) -> Iterator[tuple[int, ToolCall, bool]]:
    """Yield, from the end, each open call's position, the call, and whether only results follow it."""
    answered: set[str] = set()
    is_last = True
    for at, message in reversed(list(enumerate(messages))):
        if isinstance(message, ToolMessage):
            answered.add(message.tool_call_id)
            continue
        for call in reversed(getattr(message, "tool_calls", [])):
            if call["id"] and call["id"] not in answered:
                yield at, call, is_last
            answered.discard(call["id"])
        is_last = False
