"""Tries the undos of a request's transactions, newest first, in one transaction that the caller rolls back.

A transaction that was put back by hand can count as undone. But a shop's own cancellation also returns the stock and
adds a credit, which the rest of the request would repeat. So the other transactions may only restore values that are
no numbers, or add and remove rows of the same tables. If it had changed a number or whole rows, they may write nothing
else at all, because a payout that a worker has consumed looks put back too.

Only a dry check sees them all. If it passes, it leaves a mark for each transaction that was put back, and a real undo
accepts no other.
"""

from __future__ import annotations

from amends.integrations.postgres.database import Database
from amends.integrations.postgres.undo.restore import Decisions, prepare_restore, restore
from amends.integrations.postgres.undo.tables import ConflictError, has_tag
from amends.integrations.postgres.undo.together import restore_together
from amends.schemas.rules.undo_requests import DryCheck


def try_undos(database: Database, tags: list[str], check: DryCheck) -> list[str]:
    """Return the tags that have been put back, or raise a ConflictError that has its `tag`."""
    view = prepare_restore(database)
    decisions = Decisions(accepts_put_back=check.may_be_put_back, check=check)
    put_back = {}
    repeatable: set[str] = set()
    written = {"another service"} if check.has_other_services else set()
    offered = len(tags)
    while tags:
        tag = tags[0]
        group, restored = restore_together(view, tags[:offered], decisions)
        try:
            restored = restored or restore(view, tag, decisions)
        except ConflictError as conflict:
            conflict.tag = tag
            raise
        database.execute(f"update amends.closed set is_undone = true, remainder = null where {has_tag(group)}")
        tags = tags[len(group) :]
        offered = 2 * len(group) if restored.is_plain else 1  # a failed merge then wastes little work
        comparison = restored.comparison
        if comparison.put_back:
            put_back[tag] = comparison
        else:
            repeatable |= comparison.repeatable
            written |= comparison.tables
    for tag, (_, tables, own_repeatable) in put_back.items():
        at_risk = repeatable | written if own_repeatable else repeatable
        if others := at_risk - tables:
            cause = f"its change to {min(tables)} has been taken back, perhaps along with the change to {min(others)}"
            raise ConflictError(cause, tag=tag)
    return list(put_back)
