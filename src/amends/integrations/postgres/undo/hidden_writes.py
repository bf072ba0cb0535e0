"""Keeps the outside writes that an undo is about to hide from the undos of other transactions."""

from __future__ import annotations

from amends.integrations.postgres.undo.history import History
from amends.integrations.postgres.undo.tables import IN_EFFECT, NET, UPDATED

# Writers of a row wait for each other, so the current version is either the latest entry's or not logged.
_KEEP_CURRENT = f"""
insert into amends.hidden_writes (relation, row_hash, replaced_at)
select {{oid}}, amends.hash_row(n.after, {{keys}}), clock_timestamp()
from {{joined}}, lateral (select t.xmin as writer) v
where {{rows}} and {UPDATED} and {{is_outside}}
    and v.writer <> (select c.xmin from amends.changes c where {{of_row}} order by c.written_at desc limit 1)
    and exists (select from amends.changes c where {{of_row}} and not ({{logged}}) offset 0)
on conflict do nothing
"""

# Here `n` is an old key with the writers that the moves replaced. Without a primary key there can be several. An
# outsider does not concern the transactions that began after it, if the moves replaced all their copies untouched.
_KEEP_MOVED = f"""
insert into amends.hidden_writes (relation, row_hash, replaced_at)
select {{oid}}, amends.hash_row(n.after, {{keys}}), case when under_new.is_rewritten or exists (
        select c.xmin from amends.changes c
        where {{of_row}} and c.after is not null and c.written_at < n.written_at and not ({{logged}})
            and age(c.xmin) < under_old.age and {IN_EFFECT}
        except all select unnest(n.writers))
    then n.written_at
    else least(n.written_at, (
        select min(c.written_at) from amends.changes c where {{of_row}} and age(c.xmin) < under_old.age)) end
from (
    select {{old_key}} as after, array_agg(replaced) as writers, max(written_at) as written_at from amends.changes c
    where {{logged}} and {{of_table}} and {{is_move}} and replaced not in ({{own_writers}}) group by 1
) n, lateral (
    select from amends.changes c where {{of_row}} and c.written_at < n.written_at and not ({{logged}}) limit 1
) earlier, lateral (
    select min(age(v.writer)) as age
    from (select unnest(n.writers) except select c.xmin from amends.changes c where {{of_row}}) v (writer)
    where {{is_outside}}
) under_old, (
    select exists (
        select {{own_key}} from {NET} n where {{rows}} and is_rewritten is not null
        intersect select {{new_key}} from amends.changes c where {{logged}} and {{of_table}} and {{is_move}})
    offset 0
) under_new (is_rewritten)
where under_new.is_rewritten or under_old.age is not null
on conflict do nothing
"""


def keep_replaced_writes(history: History) -> None:
    """Keep the rows of a table with a primary key whose current version, which the undo replaces, is an outsider's."""
    history.search(_KEEP_CURRENT)


def keep_moved_writes(history: History) -> None:
    """Keep the old keys of rows that had an outside write before or after the transaction changed their key.

    Such a change is logged under the new key, where the undo of an earlier write does not look. Without a primary key,
    every update and deletion counts as one. A move between partitions is logged as a deletion and an insertion.
    """
    table, old_key, new_key = history.table, history.key_of("c.before"), history.key_of("c.after")
    if not table.keys:
        is_move = "c.before is not null"
    else:
        is_move = f"{old_key} {'is distinct from' if table.is_partitioned else '<>'} {new_key}"
    history.search(_KEEP_MOVED, old_key=old_key, new_key=new_key, own_key=history.key_of("n.after"), is_move=is_move)
