"""Restores consecutive transactions of one workflow block as if they were one, where that gives the same result.

A restore costs about 30 statements whatever its size. This shortcut decides nothing: at any conflict, warning or error
it changes nothing, and its caller undoes the next transaction by itself.

The net effect of several transactions skips the states between them, so nothing may depend on those states:

- Each table has a primary key, and the definition under which it was written.
- No unique value can pass from one row to another. No update changes one, and no table both gains and loses rows.
- Each transaction writes a row once, and changes it. The count of its entries is then the count of its restored rows.
- If several of them write a row, each replaces the version that the one before it wrote. No foreign key, constraint
  trigger or newer constraint can refuse the values in between.
- No column ends with its first value. After A, B and A, the net effect would hide a colleague's later edit.
- No number changes in a row that is also inserted or deleted, because `put_back.py` would not see it.
"""

from __future__ import annotations

from contextlib import suppress

import psycopg

from amends.integrations.postgres.database import DatabaseError, fetch_one
from amends.integrations.postgres.undo.log import LogView
from amends.integrations.postgres.undo.put_back import HAS_NUMBER
from amends.integrations.postgres.undo.restore import Decisions, Restored, restore
from amends.integrations.postgres.undo.tables import ConflictError, has_tag, is_of_block

_ENTRIES_MAX = 10_000
"""More gain little, and could outlast the lease of one undo."""

# An index with an expression or a condition counts for all columns.
_MAY_MERGE = f"""
select count(distinct tag) = {{count}} and count(*) < {_ENTRIES_MAX} and every(may_merge is true) from (
    select tag, {{is_own_block}} and keys is not null and noted_as = amends.home()
        and shape = (select max(id) from amends.shapes where relation = s.relation)
        and (lag(tag) over r is null or lag(tag) over r <> tag and lag(c.xmin) over r = replaced)
        and case when operation = 'U' then before <> after
            and coalesce((last_value(after) over r - first_value(before) over r) ?& akeys(after - before),
                not {HAS_NUMBER.format("after - before")})
            and not exists (
                select from pg_attribute where attrelid = c.relation and (after - before) ? attname and (
                    exists (
                        select from pg_index where indrelid = attrelid and (indisunique or indisexclusion)
                            and (attnum = any(indkey) or coalesce(indexprs, indpred) is not null))
                    or writes > 1 and exists (
                        select from pg_constraint k where conrelid = attrelid and (contype = 't'
                            or attnum = any(conkey) and (contype = 'f' or age(k.xmin) < age(c.xmin))))))
        else every(operation in ('I', 'U')) over t or every(operation in ('D', 'U')) over t end as may_merge
    from (
        select *, count(*) over (partition by shape, row_hash) as writes
        from (select xmin, * from amends.changes where {{of_tags}} limit {_ENTRIES_MAX}) c
    ) c left join amends.shapes s on id = shape
    window t as (partition by shape),
        r as (partition by shape, row_hash order by written_at rows between unbounded preceding and unbounded following)
) entries
"""


def restore_together(view: LogView, tags: list[str], decisions: Decisions) -> tuple[list[str], Restored | None]:
    """Restore the first few tags, which are newest first, and return them. Halve the list until that works.

    Without a result, only the first tag is returned, and it is still to be restored.
    """
    database = view.database
    while len(tags) > 1:
        # An installation of an older release lacks what the query reads.
        with suppress(ConflictError, DatabaseError, psycopg.Error), database.transaction():
            query = _MAY_MERGE.format(count=len(tags), of_tags=has_tag(tags), is_own_block=is_of_block(tags[0]))
            if fetch_one(database, query)[0]:
                # A row that a colleague has locked must hold up only its own transaction's undo.
                [patience] = fetch_one(database, "show lock_timeout; set local lock_timeout = '100ms'")
                restored = restore(view, tags[0], decisions, *tags[1:])
                if not restored.is_plain:
                    raise psycopg.Rollback
                database.execute(f"set local lock_timeout = '{patience}'")
                return tags, restored
        view.forget()
        tags = tags[: len(tags) // 2]
    return tags, None
