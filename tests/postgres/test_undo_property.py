"""Random transactions beside a second writer. `POSTGRES_SEEDS=300` runs more of them.

A second database gets only the second writer's statements and the migrations. After the rollback, the workflow's
database must equal it, or an incident must be open for a step of which nothing was restored.
"""

import itertools
import json
import os
import random
import re
from collections import Counter
from contextlib import suppress

import psycopg

from amends.integrations.postgres.undo import restore, together

SEEDS = range(int(os.environ.get("POSTGRES_SEEDS", "30")))
SCHEMA = """
create table customers (id int primary key, email text unique, name text, balance int);
create table orders (
    id int primary key, customer int references customers on delete cascade on update cascade, state text, memo text);
create table notes (body text);
"""
ROWS = """
insert into customers select g, 'e' || g, 'name', 100 from generate_series(1, 6) g;
insert into orders select g, g % 6 + 1, 'new', null from generate_series(1, 7) g;
insert into notes values ('n1'), ('n1'), ('n2'), ('n3');
insert into customers values (50, 'e50', 'name', 100); insert into orders values (50, 50, 'new'); -- for any backfill
"""
WORKFLOW = [
    "update customers set name = '{fresh}' where id between {a} and {a} + 2",
    "update customers set balance = balance - {b} where id <= {a}",
    "update customers set email = 'e{b}' where id = {a}",
    """update customers set email = null where email = 'e{a}'; update customers set email = 'e{a}' where email = 'e{b}';
    update customers set email = 'e{b}' where email is null""",
    "update customers set id = {b} where id = {a}",
    "delete from customers where id = {a}",
    "insert into customers values ({a}, '{fresh}', 'name', 0) on conflict (id) do update set name = '{fresh}'",
    "insert into orders values ({a}, {b}, '{fresh}')",
    "update orders set state = '{fresh}' where customer <= {a}",
    "update orders set customer = {b} where id = {a}",
    "delete from orders where id in ({a}, {b})",
    "insert into notes select * from notes order by body limit 2",
    "update notes set body = 'n{b}' where body <= 'n{a}'",
    "truncate notes",
]
SECOND_WRITER = [
    "update customers set name = '{fresh}' where id = {a}",
    "update customers set balance = balance + {b} where id = {a}",
    "update customers set email = 'e{b}' where id = {a}",
    "delete from customers where id = {a}",
    "insert into customers values ({a}, '{fresh}', '{fresh}', 0)",
    "insert into orders values ({a}, {b}, '{fresh}')",
    "update orders set state = '{fresh}' where id = {a}",
    "update orders set memo = '{fresh}' where id = {a}",
    "update orders set customer = {b} where id = {a}",
    "delete from orders where id = {a}",
    "insert into notes values ('{fresh}')",
    "delete from notes where body = 'n{a}'",
]
UNDERSTOOD = [
    "alter table {table} add {fresh} int",
    "alter table {table} add {fresh} int default {a} not null; alter table {table} alter {fresh} drop default",
    "create index on {table} ({column})",
    "alter table {table} rename {column} to {fresh}",
    "alter table {table} rename to {fresh}",
    "alter table customers alter balance type bigint",
    "alter table customers alter balance type numeric(24, 2) using balance::numeric(24, 2)",
    "alter table orders alter customer type bigint",
    "alter table orders alter state type varchar",
]
OTHER_MIGRATIONS = [
    "alter table orders add {fresh} text; update orders set {fresh} = state || id",
    "alter table customers add {fresh} text; update customers set {fresh} = name where id > {a}",
    "alter table customers alter balance type numeric(30, 2) using balance * 100",
    "alter table orders drop memo",
    """create table {fresh} (like notes); insert into {fresh} table notes;
    alter table notes rename to retired_{fresh}; alter table {fresh} rename to notes; drop table retired_{fresh}""",
    """create table {fresh} as select count(*) as id from orders;
    create function {fresh}() returns trigger language plpgsql as $$ begin
        update {fresh} set id = id + case tg_op when 'INSERT' then 1 else -1 end; return null; end $$;
    create trigger tally after insert or delete on orders for each row execute function {fresh}()""",
]
COLUMNS = {"customers": ["email", "name", "balance"], "orders": ["customer", "state"], "notes": ["body"]}
NEW_SCHEMA = "drop schema if exists shop cascade; create schema shop; set search_path = shop;"


class Run:
    """One seed. Statements use the first names of tables and columns, and `names` has the present ones."""

    def __init__(self, database, control, seed):
        self.database, self.control, self.random = database, control, random.Random(seed)
        self.history, self.workflow_cells, self.names, self.numbers = [], set(), {}, itertools.count()
        self.has_second_writer = self.has_migration = self.may_conflict = self.must_conflict = False

    def draw(self, statements):
        a, b, table = self.random.randint(1, 9), self.random.randint(1, 9), self.random.choice(list(COLUMNS))
        column, fresh = self.random.choice(COLUMNS[table]), f"v{next(self.numbers)}"
        first = self.random.choice(statements).format(a=a, b=b, fresh=fresh, table=table, column=column)
        renamed = re.fullmatch(r"alter table (\w+) rename (?:(\w+) )?to (\w+)", first)
        statement = re.sub(r"(?<!')\b\w+", lambda word: self.names.get(word[0], word[0]), first)
        if renamed:
            self.names[renamed[2] or renamed[1]] = renamed[3]
        return statement

    def read_cells(self, database):
        """Count every (table, key, column, value), by first names. A note is its own key."""
        first = {now: name for name, now in self.names.items()}
        tables = [name for (name,) in database.run("select tablename::text from pg_tables where schemaname = 'shop'")]
        rows = database.run(" union all ".join(f"select '{t}', json_agg(t.*)::text from shop.{t} t" for t in tables))
        return Counter(
            (first.get(table, table), str(next(iter(row.values()))), first.get(name, name), value)
            for table, text in rows
            for row in json.loads(text or "[]")
            for name, value in row.items()
        )

    def write_in_workflow(self, connection):
        with connection.transaction():
            for _ in range(self.random.randint(1, 4)):
                statement = self.draw(WORKFLOW)
                with suppress(psycopg.IntegrityError), connection.transaction():
                    connection.execute(statement)
                    self.history.append(statement)
        self.history.append("commit")
        self.workflow_cells |= set(self.read_cells(self.database))

    def attempt(self, database, statement):
        """Return the rows that a statement has changed and their new cells, or None if it is refused."""
        before = self.read_cells(database)
        try:
            database.run(f"begin; {statement}")
        except (psycopg.IntegrityError, psycopg.errors.UndefinedColumn):
            return None
        after = self.read_cells(database)
        changed = (before - after) + (after - before)
        return {(*cell[:2], copies) for cell, copies in changed.items()}, set(after - before)

    def write_as_second_writer(self, *, is_last):
        """Keep a statement unless it is one of the documented exceptions."""
        statement = self.draw(SECOND_WRITER)
        shop, control = self.attempt(self.database, statement), self.attempt(self.control, statement)
        if shop is None or not shop[0]:
            is_kept = False
        elif control is None:  # It has taken a key that the workflow freed, or refers to one of the workflow's rows.
            is_kept = self.must_conflict = is_last
        else:
            is_same_value = statement.startswith("update") and self.workflow_cells & shop[1]
            is_kept = shop[0] == control[0] and not is_same_value  # other rows mean that it has seen the workflow's
        for each in (self.database, self.control):
            each.run("commit" if is_kept else "rollback")
        if is_kept:
            self.has_second_writer = self.may_conflict = True
            self.history.append(f"second writer: {statement}")

    def migrate(self):
        is_understood = self.random.random() < 0.8
        statement = self.draw(UNDERSTOOD if is_understood else OTHER_MIGRATIONS)
        if "alter balance" in statement.replace(self.names.get("balance", "balance"), "balance"):
            is_understood &= not any("numeric" in each for each in self.history)  # it could be narrower now
        with suppress(psycopg.ProgrammingError):  # such as dropping a column twice
            for each in (self.database, self.control):
                each.run(statement)
            self.has_migration, self.may_conflict = True, self.may_conflict or not is_understood
            self.history.append(f"migration: {statement}")


def test_a_rollback_leaves_only_the_work_of_others_or_names_a_conflict(database, bare_database, sandbox, monkeypatch):
    monkeypatch.setenv("AMENDS_POSTGRES__URL", database.url)
    database.install(counters=["balance"])
    before_undo, real_restore, outcomes = [], restore.restore, Counter()

    def observed_restore(*arguments, **options):
        before_undo.append(run.read_cells(database))
        return real_restore(*arguments, **options)

    for module in (restore, together):
        monkeypatch.setattr(module, "restore", observed_restore)
    options = {"autocommit": True, "options": "-c search_path=shop", "prepare_threshold": None}
    with psycopg.connect(database.url, **options) as connection:
        for seed in SEEDS:
            for each in (database, bare_database):
                each.run(f"{NEW_SCHEMA} {SCHEMA} {ROWS}")
            run = Run(database, bare_database, seed)
            with sandbox.failing_workflow(f"seed-{seed}"):
                for remaining in reversed(range(run.random.randint(1, 3))):
                    run.write_in_workflow(connection)
                    for left in reversed(range(3)):
                        if seed % 3 and run.random.random() < 0.5:
                            run.migrate()
                        if seed % 3 < 2:
                            run.write_as_second_writer(is_last=not remaining and not left)
            story, shop = "\n".join([f"seed {seed}", *run.history]), run.read_cells(database)
            if incidents := sandbox.incidents(f"seed-{seed}"):
                [incident] = [each for each in incidents if each.kind != "undo_withheld"]  # those are earlier steps
                assert run.may_conflict, f"{story}\n{incident.detail}"
                assert incident.kind == "changed_since", f"{story}\n{incident.detail}"
                assert re.search(
                    r"(row \(id = \d+\) of|a row of|column( \w+ of)?|tally of|name|table) shop\.", incident.detail
                )
                assert shop == before_undo[-1], story
                outcomes["conflict"] += 1
            else:
                is_alone = not run.has_second_writer and not run.has_migration
                assert not run.must_conflict, story
                assert not is_alone or "needs a check" not in sandbox.status(f"seed-{seed}").story, story
                assert shop == run.read_cells(bare_database), story
                outcomes["restored beside a second writer"] += run.has_second_writer
                outcomes["restored after a migration"] += run.has_migration
    assert len(outcomes) == 3, outcomes
    assert min(outcomes.values()) >= len(SEEDS) / 8, outcomes
