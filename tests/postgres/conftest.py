"""A real PostgreSQL for the session, and a database with amends installed for each test."""

import itertools
import shutil
import socket

import pytest
from tests.postgres.databases import Database, column

from amends.integrations import intercept
from amends.integrations.postgres import steps
from amends.local.servers.postgres import start_postgres, without_root
from amends.local.servers.readiness import wait_for
from amends.local.supervision.child_process import Child, free_port, make_folder, remove_folder
from amends.testing import Sandbox

_MAY_UNDO = "select (aclexplode(paracl)).grantee::regrole::text from pg_parameter_acl"
_numbers = itertools.count()


@pytest.fixture(scope="session")
def postgres():
    server = start_postgres()
    with Database(server, "postgres") as admin:
        admin.run("create database installed")
    with Database(server, "installed") as template:
        template.install()
    yield server
    server.stop()


@pytest.fixture(scope="module", autouse=True)
def patient_commits():
    """On a loaded machine, the ledger can take longer than a commit waits for it. Tests of that limit set their own."""
    with pytest.MonkeyPatch.context() as patch:
        patch.setattr(steps, "LEDGER_WITHIN_S", 120)
        yield


def _create(server, template, monkeypatch):
    name = f"shop{next(_numbers)}"
    with Database(server, "postgres") as admin:
        admin.run(f"create database {name} template {template} strategy file_copy")  # cheaper than through the WAL
        monkeypatch.setenv("AMENDS_POSTGRES__URL", server.url(name))
        with Database(server, name) as database:
            yield database
        admin.run(f"drop database {name} with (force)")


@pytest.fixture
def database(postgres, monkeypatch):
    """An empty database in which amends is installed. `AMENDS_POSTGRES__URL` names it."""
    yield from _create(postgres, "installed", monkeypatch)


@pytest.fixture
def bare_database(postgres, monkeypatch):
    """Like `database`, without amends. No role may run undos, although that privilege belongs to the whole server."""
    with Database(postgres, "postgres") as admin:
        for role in set(column(admin, _MAY_UNDO)) - {"postgres"}:
            admin.run(f"revoke set on parameter session_replication_role from {role}")
    yield from _create(postgres, "template0", monkeypatch)


@pytest.fixture(scope="module")
def pgbouncer(postgres):
    """The port of a PgBouncer in transaction mode that gives all clients of a database one server connection."""
    if (program := shutil.which("pgbouncer")) is None:
        pytest.skip("pgbouncer is not on the PATH")
    folder, port = make_folder("pgbouncer"), free_port()
    folder.chmod(0o755)
    (folder / "pgbouncer.ini").write_text(
        f"[databases]\n* = host=127.0.0.1 port={postgres.port} user=postgres\n"
        f"[pgbouncer]\nlisten_addr = 127.0.0.1\nlisten_port = {port}\nunix_socket_dir =\nauth_type = any\n"
        "pool_mode = transaction\ndefault_pool_size = 1\n"
    )

    def is_listening():
        with socket.socket() as probe:
            return probe.connect_ex(("127.0.0.1", port)) == 0

    with (folder / "log").open("wb") as log:
        child = Child(without_root([program, "pgbouncer.ini"]), stdout=log, folder=folder)
    try:
        assert wait_for(is_listening, alive=lambda: child.alive, deadline_ms=60_000), (folder / "log").read_text()
        yield port
    finally:
        child.kill()
        remove_folder(folder)


@pytest.fixture
def sandbox():
    """The real state machine and undo in this process, with interception on."""
    with Sandbox(contracts=["postgres"]) as running, intercept(contracts=["postgres"]):
        yield running
