"""The console opens the database of each release without a rebuild, gives the same answers, and goes on reading."""

import json
import sqlite3
from contextlib import closing

import pytest
from tests.compatibility.golden_console import ask, later_records, restore_in_postgres, restored
from tests.compatibility.golden_records import GOLDEN

from amends.console.store import Store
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
