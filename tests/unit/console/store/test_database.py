"""What both databases promise, and how a PostgreSQL URL is handled."""

from __future__ import annotations

import traceback

import psycopg
import pytest
from tests.support.console_databases import emptied_postgres_url
from tests.support.empty_stores import POSTGRES

from amends.common.config.loader import load_settings
from amends.console.settings import ConsoleSettings
from amends.console.store import Store, StoreError
from amends.kafka.errors import SettingsWrong
from amends.local.supervision.child_process import free_port
from amends.schemas.topics import Topics


def test_other_tables_survive_a_rebuild_and_hold_any_text(open_store):
    store = open_store()
    for _ in range(2):
        store.database.create_tables("CREATE TABLE IF NOT EXISTS mine (name TEXT PRIMARY KEY, is_on BOOL, data BLOB)")
    rows = [(f"a\0ü'{number:03}", True, b"\0") for number in range(171)]
    with store.database.writing() as db:
        db.insert("mine", rows[:20])
        db.insert("mine", rows, "ON CONFLICT DO NOTHING")
    store.clear()
    with store.database.reading() as db:
        assert db.all("SELECT * FROM mine WHERE is_on ORDER BY name") == rows


@pytest.mark.parametrize("password", ["hunter2", "x@hunter2", "x/hunter2", "hunter2/x", "hunter2%zz", "x?hunter2=1"])
def test_no_error_quotes_the_password(password):
    url = f"postgresql://ann:{password}@127.0.0.1:{free_port()}/console"
    settings = load_settings(ConsoleSettings, "console", {"AMENDS_CONSOLE__DATABASE": url})
    with pytest.raises(StoreError) as raised:
        Store(settings.database.get_secret_value(), Topics())
    assert "hunter2" not in repr(settings) + "".join(traceback.format_exception(raised.value))


def test_the_url_of_another_database_is_not_taken_for_a_file():
    with pytest.raises(SettingsWrong, match=r"starts with postgresql://$"):
        load_settings(ConsoleSettings, "console", {"AMENDS_CONSOLE__DATABASE": "mysql://ann:hunter2@localhost/db"})


@pytest.mark.slow
@pytest.mark.parametrize(
    ("statement", "why"), [("UPDATE {} SET version = 999", "newer amends"), ("DROP TABLE {}", "another program")]
)
def test_a_newer_or_foreign_schema_is_refused(statement, why):
    url = emptied_postgres_url("0")
    Store(url, Topics()).close()
    with psycopg.connect(url) as connection:
        connection.execute(statement.format("console_amends.amends_layout"))
    with pytest.raises(StoreError, match=why):
        Store(url, Topics())


@pytest.mark.parametrize("database", [POSTGRES])
def test_topic_prefixes_share_a_database_and_lost_connections_are_replaced(ledger, open_store):
    ledger.order("w")
    store = open_store("one")
    store.ingest(ledger.records())
    other = open_store("one", Topics("other-" * 20))
    with other.database.writing() as db:
        others = "datname = current_database() AND pid != pg_backend_pid()"
        assert db.all(f"SELECT pg_terminate_backend(pid, 10000) FROM pg_stat_activity WHERE {others}")
    assert (len(store.workflows().rows), other.workflows().rows) == (1, ())
