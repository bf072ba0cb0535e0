"""A hosted service gives its customer an administrator that is no superuser."""

import json
import uuid

import psycopg
import pytest
from tests.postgres.commands import amends, check, is_undone, new_role

from amends.integrations.postgres.installation import Options, build_install
from amends.producers import workflow


class Host:
    """The administrator owns the database and a table, on which the agent may write."""

    def __init__(self, database):
        self.database = database
        self.admin, self.agent = (f"{name}_{uuid.uuid4().hex[:8]}" for name in ("admin", "agent"))
        self.admin_url, self.agent_url = (database.server.url(database.name, it) for it in (self.admin, self.agent))
        database.run(f"create role {self.admin} login createrole createdb bypassrls")
        database.run(f"alter database {database.name} owner to {self.admin}")
        self.run(self.admin_url, f"create role {self.agent} login; create table items (id int primary key)")
        self.run(self.admin_url, f"grant all on items to {self.agent}")

    def allow_undos(self):
        self.database.run(f"grant set on parameter session_replication_role to {self.admin}")

    def run(self, url, statement):
        """Return the SQLSTATE with which the statement fails, or None."""
        with psycopg.connect(url, autocommit=True) as connection:
            try:
                connection.execute(statement)
            except psycopg.Error as error:
                return error.sqlstate
        return None

    def is_guarded_for_the_proxy(self):
        with psycopg.connect(self.agent_url) as agent:
            [token] = agent.execute("select amends.describe_session()").fetchone()
        return json.loads(bytes.fromhex(token.split("_")[1]))["is_guarded"]


@pytest.fixture
def host(bare_database):
    return Host(bare_database)


@pytest.mark.parametrize("is_printed", [False, True])
def test_the_administrators_guard_works(host, sandbox, monkeypatch, is_printed):
    host.allow_undos()
    monkeypatch.setenv("AMENDS_POSTGRES__URL", host.admin_url)
    if is_printed:
        assert host.run(host.admin_url, build_install(Options(guarded=[host.agent], rows_max=2))) is None
    else:
        assert amends("install", "--guard", host.agent, "--max-rows", "2")[0] == 0
    assert f"{host.agent} is guarded, with at most 2 rows in a transaction" in check()["notes"]
    assert host.is_guarded_for_the_proxy()
    for statement in ("insert into items values (1)", "truncate items"):
        assert host.run(host.agent_url, statement) == "AM001"
    assert host.run(host.admin_url, "insert into items values (7), (8), (9)") is None
    with workflow("too-large"):
        assert host.run(host.agent_url, "delete from items") == "AM004"
    assert is_undone(host.database, sandbox, host.agent_url, "delete from items where id > 7")
    assert any("is guarded, so it cannot run undos" in each for each in check(host.agent_url)["problems"])

    assert amends("install", "--unguard", host.agent)[0] == 0
    assert host.run(host.agent_url, "delete from items") is None
    assert not host.is_guarded_for_the_proxy()


def test_the_administrators_guard_stays_until_amends_is_removed(host):
    host.allow_undos()
    amends("install", "--guard", host.agent, url=host.admin_url)
    host.run(host.admin_url, f"create table later (id int); grant all on later to {host.agent}")
    assert amends("install", url=host.admin_url)[0] == 0
    assert host.run(host.agent_url, "insert into later values (1)") == "AM001"
    assert amends("uninstall", "--yes", url=host.admin_url)[0] == 0
    assert host.run(host.agent_url, "insert into later values (1)") is None


@pytest.mark.parametrize(
    "statements",
    [
        "grant create on schema public to {0}",
        "alter role {0} noinherit; create role {0}_ddl role {0}; grant create on schema public to {0}_ddl",
        "create function one() returns int return 1; alter function one owner to {0}",
        "create type mood as enum (); alter type mood owner to {0}",
    ],
    ids=["CREATE", "CREATE through SET ROLE", "owns a function", "owns a type"],
)
def test_a_guarded_role_that_could_run_ddl_is_a_problem_unless_the_host_has_event_triggers(host, statements):
    host.allow_undos()
    host.database.run(statements.format(host.agent))
    code, output = amends("install", "--guard", host.agent, url=host.admin_url)
    assert (code, "revoke its CREATE privileges" in output, host.is_guarded_for_the_proxy()) == (4, True, False)
    host.database.install()  # some hosts let their administrator create the event triggers
    assert (check(host.admin_url)["problems"], host.is_guarded_for_the_proxy()) == ([], True)
    assert host.run(host.agent_url, "create table other (id int)") == "AM006"


def test_other_writers_need_no_privilege_for_the_guard(host):
    host.allow_undos()
    writer, url = new_role(host.database)
    host.run(host.admin_url, f"grant insert on items to {writer}")
    amends("install", "--guard", host.agent, url=host.admin_url)
    host.run(host.admin_url, "revoke all on amends.guards from public; revoke all on schema amends from public")
    assert [host.run(each, "insert into items values (1)") for each in (host.agent_url, url)] == ["AM001", None]


def test_a_guarded_role_that_was_renamed_is_a_problem(host):
    host.allow_undos()
    amends("install", "--guard", host.agent, url=host.admin_url)
    host.database.run(f"alter role {host.agent} rename to {host.agent}_new")
    assert [each.partition(":")[0] for each in check(host.admin_url)["problems"]] == [
        f"the guarded role {host.agent} no longer exists"
    ]
    assert amends("install", "--unguard", host.agent, "--guard", f"{host.agent}_new", url=host.admin_url)[0] == 0


def test_the_administrator_can_install_again_after_a_superusers_upgrade(host):
    host.allow_undos()
    amends("install", url=host.admin_url)
    host.database.run("drop function amends.list_changed_tables")  # as if a new release had added it
    host.database.install()
    assert amends("install", url=host.admin_url)[0] == 0


def test_install_and_check_fail_while_no_role_could_undo(host):
    for command in ("install", "check"):
        code, output = amends(command, url=host.admin_url)
        assert (code, "which this role cannot grant" in output) == (4, True)
    host.database.run(f"grant set on parameter session_replication_role to {host.agent}")
    assert amends("install", url=host.admin_url)[0] == 0
    assert amends("install", "--guard", host.agent, url=host.admin_url)[0] == 4


def test_the_advice_for_a_providers_own_schema_can_be_followed(host):
    host.allow_undos()
    host.database.run("create schema auth; create table auth.users (id int primary key)")
    code, output = amends("install", url=host.admin_url)
    assert (code, "It belongs to postgres" in output, "--only 'public.*'" in output) == (4, True, True)
    assert amends("install", "--only", "public.*", url=host.admin_url)[0] == 0
