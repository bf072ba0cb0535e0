"""What a thread's `ThreadHistory` keeps of the tasks that leave its index (`schemas.rules.threads`). No I/O."""

from __future__ import annotations

from bisect import insort

from amends.schemas.commands import StatusRecord
from amends.schemas.rules.interrupted_turns import is_answered
from amends.schemas.rules.threads import (
    OLDER_TURNS_MAX,
    OlderTurn,
    Task,
    ThreadHistory,
    has_changes,
    is_standing,
    order_of,
    read_user,
)
from amends.schemas.rules.undo_requests import Offer, read_offer

_NO_OFFER = Offer(0, None, 0, thread="", message="", continues="", intent=None, is_edited=False)


def with_displaced(history: ThreadHistory, task: Task, status: StatusRecord | None, latest_ms: int) -> ThreadHistory:
    """Return the history after a task has left the index. Its entry expires by `latest_ms`."""
    turns = [each for each in history.turns if each.workflow_id != task.workflow_id]
    if status is None:  # it was open, so its changes are unknown
        return ThreadHistory(tuple(turns), max(history.forgotten_to, (task.changed_at_ms, task.folded_to)))
    offer = read_offer(status) or _NO_OFFER
    is_try = offer.continues or not is_answered(status)  # it links the tries that have changes
    if not status.parent_workflow_id and (has_changes(status) or is_try):
        until_ms = min(offer.until_ms, latest_ms)
        turn = OlderTurn(
            order_of(status),
            task.workflow_id,
            status.folded_to,
            is_standing(status),
            until_ms,
            offer.message,
            offer.continues,
            read_user(status),
        )
        insort(turns, turn)
    return history._replace(turns=tuple(turns))


def without_oldest(history: ThreadHistory, listed: list[StatusRecord], now_ms: int) -> ThreadHistory:
    """Drop the turns that have expired or exceed the limit. One stays while it can be in an earlier turn's way.

    Args:
        listed: The statuses in the index. An undo brings turns back there, which must not push others over the limit.
    """
    turns, forgotten_to = history
    ids = {each.workflow_id for each in listed}
    count_max = OLDER_TURNS_MAX + sum(each.workflow_id in ids for each in turns)
    while turns and (len(turns) > count_max or _is_spent(turns[0], listed, now_ms)):
        forgotten_to = max(forgotten_to, turns[0].order)
        turns = turns[1:]
    return ThreadHistory(turns, forgotten_to)


def _is_spent(oldest: OlderTurn, listed: list[StatusRecord], now_ms: int) -> bool:
    """Return whether the time to undo has passed for a turn, and for each earlier one in the index."""
    earlier = (read_offer(each) for each in listed if order_of(each) < oldest.order)
    return oldest.until_ms < now_ms and all(offer.until_ms < now_ms for offer in earlier if offer)
