"""Builds the SQL that tells who has written the versions of an undo's rows.

PostgreSQL stores the id of the writing subtransaction with each version of a row, as `xmin`. A log entry has the same
id as the version that it describes, and names the id of the version that it `replaced`. Undos keep their ids in
`amends.undo_writers`. Any other id is a writer's outside workflows.

In the templates, `t` is the table, `n` is a row of `NET`, `c` is a log entry and `v` is a version. `offset 0`
keeps the planner from turning a lookup for each row into a join.
"""

from __future__ import annotations

from datetime import datetime
from typing import Any

from amends.integrations.postgres.database import Database, literal
from amends.integrations.postgres.undo.rows import Rows
from amends.integrations.postgres.undo.tables import INSERTED, LOG, NET, is_of_block, names_of, search_log

# The current version and those that later entries replaced, except those that an entry wrote. A restore from a dump
# renews an entry's own id, but not the one that it names, so the age is that of the older one.
_UNLOGGED_VERSIONS = f"""
select t.tableoid as relation, writer, max(age) as age, bool_or(image = n.after) as is_same from (
    select t.xmin, hstore(t.*), age(t.xmin)
    union all
    select e.*, greatest(age(c.replaced), age(c.xmin))
    from {LOG} c, lateral (values (c.replaced, c.before), (c.xmin, null)) e where {{of_row}} and {{is_later}}
) versions (writer, image, age)
where image is null or image @> (({{restored}}) || slice(n.after, {{keys}}))
group by writer having every(image is not null)
"""

_IS_OUTSIDE = """
v.writer not in ({own_writers})
and not exists (select from amends.undo_writers u where u.writer = v.writer::text::bigint offset 0)
"""

_HAS_HIDDEN_WRITE = """exists (
    select from amends.hidden_writes h
    where h.row_hash = amends.hash_row(n.after, {keys}) and h.relation = {oid} and h.replaced_at > {own_last} offset 0)
"""


class History:
    """Runs SQL templates about the rows that one transaction wrote to one table.

    Args:
        logged: The condition for the transaction's log entries.
        own_last: The time of its last write. If several are restored as one, it is that of the oldest.
    """

    def __init__(self, database: Database, rows: Rows, tag: str, logged: str, own_last: datetime) -> None:
        self.database = database
        self.table = rows.table
        self.rows = rows
        table = rows.table
        self._keys = keys = names_of(table.keys) if table.keys else "null"
        parts = {
            "joined": f"{table.sql} t join {NET} n on {rows.matches_after}",
            "table": table.sql,
            "matches_after": rows.matches_after,
            "oid": str(table.oid),
            "rows": table.rows,
            "compared": f"{table.rows} and ({INSERTED} or {table.restored} <> '')",
            "restored": table.restored,
            "keys": keys,
            "tag": literal(tag),
            "logged": logged,
            "own_writers": rows.own_writers,
            "own_last": literal(own_last),
            "is_own_block": is_of_block(tag),
            "is_later": f"(c.written_at > {literal(own_last)} and not ({logged}))",
            "of_table": table.entries,
            "of_row": f"c.row_hash = amends.hash_row(n.after, {keys}) and {table.entries} "
            f"and coalesce(c.after, c.before) @> {self.key_of('n.after')}",
        }
        self._parts = parts | {
            "unlogged_versions": _UNLOGGED_VERSIONS.format(**parts),
            "is_outside": _IS_OUTSIDE.format(**parts),
            "has_hidden_write": _HAS_HIDDEN_WRITE.format(**parts),
        }

    def key_of(self, image: str) -> str:
        """Return the SQL for what identifies the row of an image. Without a primary key, that is the whole row."""
        return f"slice({image}, {self._keys})" if self.table.keys else image

    def fill(self, template: str, **more: str) -> str:
        return template.format(**self._parts, **more)

    def search(self, template: str, **more: str) -> list[tuple[Any, ...]]:
        """Run a template that looks up each row in the log. It may join the table only by its primary key."""
        return search_log(self.database, self.fill(template, **more))
