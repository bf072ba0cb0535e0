"""The tables of amends can be replicated and dumped like any others, and a copy can undo its earlier writes."""

import subprocess

import pytest
from tests.postgres.clients import ITEMS, numbers
from tests.postgres.commands import amends, check, is_undone
from tests.postgres.databases import Database, commit
from tests.postgres.replication import catch_up, logical_server, new_pair, subscribe

from amends.producers import workflow

WRITES = "update items set n = 1 where id = 1; delete from items where id = 2; insert into items values (4, 4)"


@pytest.fixture(scope="module")
def servers():
    with logical_server() as one, logical_server() as other:
        yield one, other


@pytest.fixture
def pair(servers, monkeypatch):
    with new_pair(*servers) as (original, copy):
        original.run(ITEMS)
        monkeypatch.setenv("AMENDS_POSTGRES__URL", original.url)
        yield original, copy


def dump(original: Database, copy: Database, *options):
    programs = original.server.programs
    data = subprocess.check_output([programs / "pg_dump", "-Fc", *options, original.url])
    subprocess.run([programs / "pg_restore", "-1", "-d", copy.url], input=data, check=True)


@pytest.fixture(params=["installed", "dumped"])
def replicated(request, pair):
    publisher, subscriber = pair
    if request.param == "installed":
        dump(publisher, subscriber, "--schema-only")
        subscriber.install(ignored=["seen"])
    publisher.install(ignored=["seen"])
    if request.param == "dumped":
        dump(publisher, subscriber, "--schema-only")
    subscribe(publisher, subscriber)
    return pair


def test_a_subscriber_follows_a_scratch_table_an_undo_and_pruning(replicated, sandbox):
    publisher, subscriber = replicated
    before = publisher.contents()
    publisher.run("create table scratch (id int references items); drop table scratch")
    with sandbox.failing_workflow():
        commit(publisher, WRITES)
        catch_up(publisher, subscriber)
        assert numbers(subscriber) == [1, 0, 4]
    publisher.run("update amends.installation set keep = '-2 days'; select amends.prune()")
    catch_up(publisher, subscriber)
    assert publisher.contents() == subscriber.contents() == before
    assert subscriber.run("table amends.changes") == []


def test_writes_before_and_after_a_cut_over_are_undone(replicated, sandbox, monkeypatch):
    publisher, subscriber = replicated
    with sandbox.failing_workflow():
        commit(publisher, WRITES)
        catch_up(publisher, subscriber)
        subscriber.run(f"drop subscription {subscriber.name}")
        monkeypatch.setenv("AMENDS_POSTGRES__URL", subscriber.url)
        commit(subscriber, "update items set n = n + 10")
    assert (sandbox.incidents(), numbers(subscriber), check()["problems"]) == ([], [0, 0, 0], [])


def test_a_first_installation_that_would_stop_a_subscriber_is_refused(pair):
    publisher, subscriber = pair
    dump(publisher, subscriber, "--schema-only")
    subscribe(publisher, subscriber)
    code, text = amends("install")
    assert (code, "publication everything" in text) == (2, True)
    assert publisher.run("select to_regnamespace('amends')") == [(None,)]
    subscriber.install()
    assert amends("install", "--allow-publication")[0] == 0
    code, text = amends("install")
    assert (code, "warning: the publication everything" in text) == (0, True)
    publisher.run("update items set n = 7")
    catch_up(publisher, subscriber)
    assert numbers(subscriber) == [7, 7, 7]


def test_a_partial_dump_undoes_the_tables_that_it_has(pair, sandbox, monkeypatch):
    original, copy = pair
    original.run("create table events (id int primary key, n int)")
    original.install()
    with workflow("kept"):
        commit(original, WRITES)
    with workflow("left-out"):
        commit(original, "insert into events values (3, 0)")
    dump(original, copy, "--exclude-table=events")
    # On another server, the oid of one table can belong to another.
    events = "select id from amends.shapes where definition ->> 'name' = 'public.events'"
    copy.run(f"update amends.changes set relation = 'items'::regclass where shape in ({events})")
    monkeypatch.setenv("AMENDS_POSTGRES__URL", copy.url)
    sandbox.roll_back("kept")
    sandbox.roll_back("left-out")
    [incident] = sandbox.incidents()
    assert (numbers(copy), "public.events has been dropped" in incident.detail) == ([0, 0, 0], True)
    assert "is a copy" in check()["warnings"][0]
    copy.install()
    assert check()["warnings"] == []


def test_a_copy_notices_a_write_to_an_uncovered_table(pair, sandbox, monkeypatch):
    original, copy = pair
    original.install(only=["another"])
    dump(original, copy)
    monkeypatch.setenv("AMENDS_POSTGRES__URL", copy.url)
    with sandbox.failing_workflow():
        commit(copy, WRITES)
    assert len(sandbox.incidents()) == 1


def test_a_schema_only_copy_commits_and_says_what_it_needs(pair, sandbox, monkeypatch, caplog):
    original, copy = pair
    original.install()
    dump(original, copy, "--schema-only")
    monkeypatch.setenv("AMENDS_POSTGRES__URL", copy.url)
    with sandbox.failing_workflow():
        commit(copy, WRITES)
    assert (numbers(copy), len(sandbox.incidents())) == ([4], 1)
    assert "schema-only copy, which needs `amends postgres install`" in caplog.text
    copy.install()
    assert is_undone(copy, sandbox, copy.url, "delete from items")
