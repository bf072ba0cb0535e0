"""Gives a message that arrives twice one task.

amends cannot tell a message that is delivered again from one that the user has typed again. If the application names
the message with `answering`, the task's id is derived from that name, and a further delivery meets the first one:

| The first delivery | The further delivery |
|---|---|
| is running | raises `AlreadyRunning` |
| has succeeded or is paused | raises `Rejected`, except as in the next row |
| has succeeded without effects | runs again where amends cannot tell it from Regenerate |
| was cancelled or killed | rolls it back, and runs if that ends within `report_within` |
| has failed and was undone | runs |
| was interrupted, with `chat="keep"` | continues it, unless a retyped message has done that |
| is still being rolled back | raises `EarlierTaskOpen`, and can be sent again |
| was not entirely undone, or was rolled back by an operator | raises `RolledBack` |

A message is remembered for the processor's `grace_ms` (an hour by default), and then for as long as its thread's index
lists its task. One that continued a task that was kept open is remembered for 15 minutes after that task's end, or for
`grace_ms` while that task is the thread's last.

`answering`, the middleware and a child with a random id give each run its own workflow id. After an unanswered request,
an operator may therefore be asked about the next run's equal write, unless a probe searches by key.
"""

from __future__ import annotations

import asyncio
import functools
import logging
import weakref
from collections.abc import Iterator
from contextlib import contextmanager, suppress
from contextvars import ContextVar
from typing import Any

from amends.common.wording.notices import LASTING_ITEMS
from amends.integrations.agents.conversation.decisions import digest_name
from amends.integrations.agents.conversation.notices import (
    Notice,
    NoticeItem,
    drop_replaced,
    list_items,
    write_notice,
)
from amends.integrations.agents.errors import EarlierTaskOpen
from amends.tools.errors import AlreadyRunning, LedgerUnavailable, LedgerUncertain, Rejected, WorkflowTurned

logger = logging.getLogger(__name__)

_REFUSALS = (AlreadyRunning, EarlierTaskOpen, LedgerUnavailable, LedgerUncertain, Rejected, WorkflowTurned)
_IN_OUTCOME = ("kept", "failed", "undone", "stays", "may_remain", "unsettled", "undoing", "unfinished")
"""The kinds of items whose facts an outcome reads from the ledger, where they stay current."""


class Turn:
    """One request of a chat, from `answering`. Unlike `last_run`, it is not shared with other requests."""

    def __init__(self, message: str) -> None:
        self._message = message
        self._notices: list[Notice] = []

    @property
    def id(self) -> str:
        """The id of its task's workflow, for `receipt` and `undo`, or "" if no task has begun."""
        return next((notice.workflow_id for notice in reversed(self._notices) if notice.workflow_id), "")

    @property
    def notice(self) -> str:
        """What failed, was undone or was skipped, or "". Show it once the agent has returned or raised."""
        return write_notice(self.notice_items)

    @property
    def notice_items(self) -> tuple[NoticeItem, ...]:
        """The notice as data."""
        items = list_items(drop_replaced(self._notices))
        is_open = any(notice.is_unjudged for notice in self._notices)  # an abandoned stream is closed only later
        return (*items, NoticeItem("unfinished")) if is_open else items

    @property
    def is_refused(self) -> bool:
        """Whether amends has refused this delivery, as it does a duplicate. An earlier one may have an answer."""
        return any(each.kind in ("busy", "duplicate", "expired", "not_started") for each in self.notice_items)

    def as_json(self) -> dict[str, Any]:
        """Return the `notice` for `<amends-turn>`. Store it with the answer, because amends does not keep it."""
        items = dict.fromkeys((*self.notice_items, *self._list_beside_receipt()))
        return {
            "text": self.notice,
            "beside_receipt": self._beside_receipt,
            "can_retry": self._is_put_off,
            "is_refused": self.is_refused,
            "items": [{"kind": each.kind, "label": each.label} for each in items],
        }

    @property
    def _beside_receipt(self) -> str:
        return write_notice(self._list_beside_receipt(), LASTING_ITEMS)

    def _list_beside_receipt(self) -> list[NoticeItem]:
        items = list_items(each.omit_receipt() for each in drop_replaced(self._notices))
        return [each for each in items if each.kind not in _IN_OUTCOME]

    @property
    def _is_put_off(self) -> bool:
        """Whether the message was refused for now, and can be sent again."""
        return any(each.kind in ("busy", "not_started") for each in self.notice_items)


_current: ContextVar[Turn | None] = ContextVar("amends_turn", default=None)
_unstarted: ContextVar[tuple[Turn, ...]] = ContextVar("amends_unstarted_turns", default=())
"""The turns whose streams may be read later. If there are several, nothing shows which of them a run belongs to."""


@contextmanager
def answering(message_id: object, *, raise_refusals: bool = True) -> Iterator[Turn]:
    """Name the message that the protected agent in this block answers, so that it has its effects only once.

    A further delivery of the message to the same thread raises `AlreadyRunning` or `Rejected` before any effect, unless
    the first delivery has failed and was undone. Start one task in the block. An async handler may return its stream,
    because a block in which no task has begun names that handler's next one. Sync code reads its stream in the block.
    Resumes and sub-agents are unaffected. The block receives a `Turn`, which has the notice for the user.

    Args:
        message_id: A text, number or UUID that is the same for each delivery, such as the id that the client gave the
            message. It must be unique in the thread, or among all messages if the task has no thread.
        raise_refusals: If false, the block ends without an exception when amends refuses or stops the turn, as for a
            duplicate, a busy thread or an outage, and the notice says so. Your own errors and the model's still raise.

    Raises:
        ValueError: `message_id` is None or empty.
    """
    if message_id is None or not str(message_id).strip():
        raise ValueError(f"answering() needs the id of a message, not {message_id!r}.")
    turn = Turn(digest_name(str(message_id)))
    token = _current.set(turn)
    waiting = [each for each in _unstarted.get() if not each._notices]
    _unstarted.set(())
    try:
        yield turn
    except _REFUSALS as error:
        is_in_notice = any(each.refusal or each.report or each.done_before for each in turn._notices)
        if raise_refusals or not is_in_notice:
            raise
        logger.warning("a message got a notice instead of an answer, because of %s", type(error).__name__)
    finally:
        with suppress(ValueError):  # a server may run each step of a generator in another context
            _current.reset(token)
    if not turn._notices:
        weakref.finalize(turn, _warn_if_unused, turn._notices)
        with suppress(RuntimeError):  # a thread's context would pass the turn on to its next request
            asyncio.get_running_loop()
            _unstarted.set((*waiting[-1:], turn))


def _warn_if_unused(notices: list[Notice]) -> None:
    if not notices:
        logger.warning(
            "no task began in answering(), so the request was not checked for duplicates. "
            "Sync code must read its stream inside the block, so enter the block in its generator."
        )


def join_turn(notice: Notice, unrelated: Notice | None = None) -> str:
    """Add a run's notice to the turn that the code is in. Return the digest of that turn's message, or "".

    Args:
        unrelated: The notice of a run whose context the code has merely inherited. That run's turn is not joined.
    """
    turn = _current.get()
    if turn is None and len(waiting := _unstarted.get()) == 1 and not waiting[0]._notices:
        turn = waiting[0]
    if turn is None or any(each is unrelated for each in turn._notices):
        return ""
    turn._notices.append(notice)
    return turn._message


@functools.cache
def warn_of_generated_thread(how_to_name: str) -> None:
    """Warn once that a further delivery would begin another conversation, in which the message is new."""
    logger.warning(
        "answering() cannot stop a duplicate if the framework generates a conversation's id for each delivery. %s.",
        how_to_name,
    )
