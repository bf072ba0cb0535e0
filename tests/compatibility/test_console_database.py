"""The console opens the database of each release without a rebuild, gives the same answers, and goes on reading."""

import json
import sqlite3
from contextlib import closing

import psycopg
import pytest
from tests.compatibility.golden_console import ask, later_records, restore_in_postgres, restored
from tests.compatibility.golden_records import GOLDEN

from amends.console.store import Store
from amends.console.store.rows import LostEffect
from amends.schemas.topics import Topics

RELEASES = sorted(path.parent.name for path in GOLDEN.glob("*/console.sql"))
RELEASES_WITH_POSTGRES = sorted(path.parent.name for path in GOLDEN.glob("*/console.postgres.sql"))


def with_keys_of(old, new):
    """Return `new` without the keys that were added since `old`. Those of maps, such as counters, all stay."""
    if isinstance(old, dict) and isinstance(new, dict) and not all(isinstance(each, int) for each in old.values()):
        return {name: with_keys_of(old[name], value) for name, value in new.items() if name in old}
    if isinstance(old, list) and isinstance(new, list) and len(old) == len(new):
        return [with_keys_of(*pair) for pair in zip(old, new, strict=True)]
    return new


def expected_answers(release):
    golden = json.loads((GOLDEN / release / "console.json").read_text("utf-8"))
    if release in ("0.3.0", "0.4.0", "0.5.0"):  # they counted both letters of the one undo whose retry failed
        golden["before"]["overview"]["dead_letters_open"] -= 1
    return golden


def layout(path):
    with closing(sqlite3.connect(path)) as connection:
        found = connection.execute("SELECT type, name FROM sqlite_schema ORDER BY name").fetchall()
        return {name: connection.execute(f"PRAGMA {kind}_xinfo({name})").fetchall() for kind, name in found}


def test_every_release_with_a_console_is_frozen():
    assert (RELEASES[0], RELEASES_WITH_POSTGRES) == ("0.3.0", RELEASES[1:])


@pytest.mark.parametrize("release", RELEASES)
def test_a_released_database_gives_the_same_answers_and_takes_more_records(release, tmp_path):
    golden = expected_answers(release)
    with restored(release, tmp_path / "console.db") as store:
        assert with_keys_of(golden["before"], ask(store)) == golden["before"]
        store.ingest(later_records(golden))
    with closing(Store(tmp_path / "console.db", Topics())) as store:
        assert with_keys_of(golden["after"], ask(store)) == golden["after"]


@pytest.mark.parametrize("release", RELEASES_WITH_POSTGRES)
def test_a_released_postgres_database_gives_the_same_answers_and_takes_more_records(release):
    golden = expected_answers(release)
    with closing(Store(restore_in_postgres(release), Topics())) as store:
        assert with_keys_of(golden["before"], ask(store)) == golden["before"]
        store.ingest(later_records(golden))
        assert with_keys_of(golden["after"], ask(store)) == golden["after"]


@pytest.mark.parametrize("release", RELEASES)
def test_a_migrated_database_has_the_tables_of_a_new_one(release, tmp_path):
    with restored(release, tmp_path / "old.db"), closing(Store(tmp_path / "new.db", Topics())):
        assert layout(tmp_path / "old.db") == layout(tmp_path / "new.db")


FOUND_BY_0_6_0 = """
INSERT INTO effects VALUES ('first', 1, 's', 'pay', 'payment', TRUE, FALSE, 10, 30);
INSERT INTO effects VALUES ('retry', 2, 's', 'pay', 'payment', FALSE, TRUE, 20, 21);
INSERT INTO lost_effects VALUES ('retry', 2, 's', 'pay', 'first', 1, 30);
INSERT INTO kept_writes VALUES ('kept', 4, 's', 'ada', '', 20, 21, 'new', 'pro', 'set');
INSERT INTO undone_values VALUES ('failed', 3, 's', 'ada', '', 10, 40, '', 'pro', 'set', 'kept', 4, 's', 'set', 'new');
INSERT INTO restores VALUES ('a', 5, 's', 'set', NULL, '', 'bob', 1, TRUE, 10, 11, 30, 31, TRUE, FALSE);
INSERT INTO stale_restores VALUES ('a', 5, 's', 'set', 'b', 6, 50, 't');
"""


@pytest.mark.parametrize("is_postgres", [False, True])
def test_the_lost_effects_of_all_three_earlier_tables_are_kept(is_postgres, tmp_path):
    if is_postgres:
        where = restore_in_postgres("0.6.0")
        with psycopg.connect(where) as connection:
            connection.execute(f"SET search_path = console_amends; {FOUND_BY_0_6_0}")
    else:
        where = tmp_path / "console.db"
        with closing(sqlite3.connect(where)) as connection:
            connection.executescript((GOLDEN / "0.6.0/console.sql").read_text("utf-8") + FOUND_BY_0_6_0)
    with closing(Store(where, Topics())) as store:
        assert store.lost_effects(100) == (
            LostEffect("a", 5, "s", "set", "b", 6, 50, "t"),
            LostEffect("kept", 4, "s", "set", "failed", 3, 40),
            LostEffect("retry", 2, "s", "pay", "first", 1, 30),
        )
        with store.database.reading() as db:
            sides = sorted(db.all("SELECT workflow_id, names, from_ms FROM lasting_writes WHERE until_ms < 100"))
    assert sides == [("a", "kept over bob", 10), ("kept", "pro", 20), ("retry", "effect", 0)]
