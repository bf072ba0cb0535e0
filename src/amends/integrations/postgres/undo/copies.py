"""Finds the tables of log entries that a dump or a subscription has brought from another database.

Their oids mean nothing here, so each of those tables is identified by the last name that it had there.
"""

from __future__ import annotations

from typing import NamedTuple

from amends.integrations.postgres.database import Database, fetch_one

_GONE = 4_294_967_295  # the highest oid, from which the tables that do not exist here are numbered downwards

# Of several tables that ended with one name, only the last can still exist. It may have been renamed here since.
_CREATE = f"""
create temporary table amends_shapes on commit drop as
with named as (select id, noted_as, relation::oid, definition ->> 'name' as name from amends.shapes),
    latest as (select distinct on (noted_as, relation) * from named order by noted_as, relation, id desc),
    own as (
        select distinct on (name) name, relation as oid from named where noted_as = amends.home() order by name, id),
    present as (
        select format('%I.%I', nspname, relname) as name, c.oid
        from pg_class c join pg_namespace n on n.oid = relnamespace where relkind in ('r', 'p')),
    moved as (
        select noted_as, relation, coalesce(
            case when id = max(id) over (partition by noted_as, name) then coalesce(own.oid, present.oid) end,
            ({_GONE} - row_number() over (order by id))::oid) as moved_to
        from latest left join own using (name) left join present using (name) where noted_as <> amends.home())
select id, definition, casts, moved_to, relation as original, coalesce(moved_to, relation) as relation
from amends.shapes left join moved using (noted_as, relation);
alter table pg_temp.amends_shapes add primary key (id)
"""
# An entry of release 0.4.0 has no shape. Its table got the first one when the installation was upgraded.
_ENTRIES = f"""(
select xmin, tag, transaction, operation, row_hash, replaced, written_at, before, after, shape, case when shape is null
    then coalesce((select relation from pg_temp.amends_shapes where original = e.relation order by id limit 1), {_GONE})
    else coalesce((select moved_to from pg_temp.amends_shapes where id = e.shape), relation) end as relation
from amends.changes e) entries"""


class LogTables(NamedTuple):
    """What to select the log's entries and shapes from, so that their oids are those of this database."""

    entries: str = "amends.changes"
    shapes: str = "amends.shapes"


def localize_log(database: Database) -> LogTables:
    """Return the log's tables for the current transaction."""
    if not _has_shape(database, "noted_as <> amends.home()"):
        return LogTables()
    database.execute(_CREATE)
    return LogTables(_ENTRIES, "pg_temp.amends_shapes")


def is_unnoted_copy(database: Database) -> bool:
    """Return whether a covered table has been copied to this database, and has no shape here yet."""
    unnoted = """
        select format('%I.%I', schema_name, table_name) from amends.tables where is_covered
        except select definition ->> 'name' from amends.shapes where noted_as = amends.home()"""
    return _has_shape(database, f"definition ->> 'name' in ({unnoted})")


def _has_shape(database: Database, condition: str) -> bool:
    """In an installation from before release 0.6.0, PostgreSQL translates the oids itself."""
    [has_home] = fetch_one(database, "select to_regproc('amends.home') is not null")
    return bool(has_home and fetch_one(database, f"select exists (select from amends.shapes where {condition})")[0])
