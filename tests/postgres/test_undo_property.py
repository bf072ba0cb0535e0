"""Random transactions beside a second writer. `POSTGRES_SEEDS=300` runs more of them.

The schema `control` gets only the second writer's statements. After the rollback, the schema `shop` must equal it, or
an incident must be open for a step of which nothing was restored.
"""

import itertools
import os
import random
import re
from collections import Counter
from contextlib import suppress

import psycopg

from amends.integrations.postgres.undo import restore

SEEDS = range(int(os.environ.get("POSTGRES_SEEDS", "14")))
SCHEMA = """
create table customers (id int primary key, email text unique, name text, balance int);
create table orders (
    id int primary key, customer int references customers on delete cascade on update cascade, state text, memo text);
create table notes (body text);
"""
ROWS = """
delete from customers; delete from orders; delete from notes;
insert into customers select g, 'e' || g, 'name', 100 from generate_series(1, 6) g;
insert into orders select g, g % 6 + 1, 'new', null from generate_series(1, 7) g;
insert into notes values ('n1'), ('n1'), ('n2'), ('n3');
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


def read_cells(database, schema):
    """Count every (table, key, column, value). A note is its own key."""
    tables = " union all ".join(
        f"select '{table}', {key}::text, c.* from {schema}.{table} t, json_each_text(to_json(t.*)) c"
        for table, key in [("customers", "id"), ("orders", "id"), ("notes", "body")]
    )
    return Counter(database.run(tables))


class Run:
    def __init__(self, database, seed):
        self.database, self.random, self.numbers = database, random.Random(seed), itertools.count()
        self.history, self.workflow_cells = [], set()
        self.has_second_writer = self.must_conflict = False

    def draw(self, statements):
        a, b = self.random.randint(1, 9), self.random.randint(1, 9)
        return self.random.choice(statements).format(a=a, b=b, fresh=f"v{next(self.numbers)}")

    def write_in_workflow(self, connection):
        with connection.transaction():
            for _ in range(self.random.randint(1, 4)):
                statement = self.draw(WORKFLOW)
                with suppress(psycopg.IntegrityError), connection.transaction():
                    connection.execute(statement)
                    self.history.append(statement)
        self.history.append("commit")
        self.workflow_cells |= set(read_cells(self.database, "shop"))

    def attempt(self, schema, statement):
        """Return the rows that a statement has changed and their new cells, or None if a constraint refuses it."""
        before = read_cells(self.database, schema)
        try:
            self.database.run(f"savepoint s; set local search_path = {schema}; {statement}")
        except psycopg.IntegrityError:
            self.database.run("rollback to s")
            return None
        after = read_cells(self.database, schema)
        changed = (before - after) + (after - before)
        return {(*cell[:2], copies) for cell, copies in changed.items()}, set(after - before)

    def write_as_second_writer(self, *, is_last):
        """Keep a statement unless it is one of the documented exceptions."""
        statement = self.draw(SECOND_WRITER)
        self.database.run("begin")
        shop, control = self.attempt("shop", statement), self.attempt("control", statement)
        if shop is None or not shop[0]:
            is_kept = False
        elif control is None:  # It has taken a key that the workflow freed, or refers to one of the workflow's rows.
            is_kept = self.must_conflict = is_last
        else:
            is_same_value = statement.startswith("update") and self.workflow_cells & shop[1]
            is_kept = shop[0] == control[0] and not is_same_value  # other rows mean that it has seen the workflow's
        self.database.run("commit" if is_kept else "rollback")
        if is_kept:
            self.has_second_writer = True
            self.history.append(f"second writer: {statement}")


def test_a_rollback_leaves_only_the_second_writers_work_or_names_a_conflict(database, sandbox, monkeypatch):
    for schema in ("shop", "control"):
        database.run(f"create schema {schema}; set search_path = {schema}; {SCHEMA}")
    database.install(counters=["balance"])
    before_undo, real_restore, outcomes = [], restore.restore, Counter()

    def observed_restore(*arguments, **options):
        before_undo.append(read_cells(database, "shop"))
        return real_restore(*arguments, **options)

    monkeypatch.setattr(restore, "restore", observed_restore)
    with psycopg.connect(database.url, autocommit=True, options="-c search_path=shop") as connection:
        for seed in SEEDS:
            database.run(f"set search_path = shop; {ROWS} set search_path = control; {ROWS}")
            run = Run(database, seed)
            with sandbox.failing_workflow(f"seed-{seed}"):
                for remaining in reversed(range(run.random.randint(1, 3))):
                    run.write_in_workflow(connection)
                    for left in reversed(range(3)):
                        run.write_as_second_writer(is_last=not remaining and not left)
            story, shop = "\n".join([f"seed {seed}", *run.history]), read_cells(database, "shop")
            if incidents := sandbox.incidents(f"seed-{seed}"):
                [incident] = [each for each in incidents if each.kind != "undo_withheld"]  # those are earlier steps
                assert run.has_second_writer, story
                assert incident.kind == "changed_since", story
                assert re.search(r"row \(id = \d+\) of shop\.(customers|orders)|a row of shop\.notes", incident.detail)
                assert shop == before_undo[-1], story
                outcomes["conflict"] += 1
            else:
                assert not run.must_conflict, story
                assert run.has_second_writer or "needs a check" not in sandbox.status(f"seed-{seed}").story, story
                assert shop == read_cells(database, "control"), story
                outcomes["restored beside a second writer"] += run.has_second_writer
    assert min(outcomes["conflict"], outcomes["restored beside a second writer"]) >= len(SEEDS) / 5, outcomes
