"""A retry gets no recorded result for a tool whose row Django or SQLAlchemy has rolled back."""

import json
import sqlite3
import subprocess
import sys
from contextlib import closing, suppress
from pathlib import Path

import pytest
from sqlalchemy import JSON, StaticPool, create_engine, delete, insert, select, text
from sqlalchemy.exc import IntegrityError
from sqlalchemy.ext.mutable import MutableDict
from sqlalchemy.orm import DeclarativeBase, Mapped, Session, mapped_column
from tests.services.own_write_cases import OWN_WRITE_CASES, check_skipped_records, count_reports
from tests.services.transaction_cases import ORM_CASES, Service, Sqlite, play, retry, rolled_back

from amends.producers import undo, workflow
from amends.testing import AgentKilled, Sandbox
from amends.tools import KEY, Present, reversible


class Base(DeclarativeBase):
    pass


class Account(Base):
    __tablename__ = "accounts"
    id: Mapped[int] = mapped_column(primary_key=True)
    name: Mapped[str]


class Order(Base):
    __tablename__ = "orders"
    id: Mapped[int] = mapped_column(primary_key=True)
    notes: Mapped[dict] = mapped_column(MutableDict.as_mutable(JSON))


def add_and_flush(session, name):
    session.add(Account(name=name))
    session.flush()


STORES = {
    "add": lambda session, name: session.add(Account(name=name)),
    "add and flush": add_and_flush,
    "insert": lambda session, name: session.execute(insert(Account).values(name=name)),
    "connection": lambda session, name: session.connection().execute(insert(Account).values(name=name)),
    "bulk": lambda session, name: session.bulk_insert_mappings(Account, [{"name": name}]),
    "text": lambda session, name: session.execute(text("insert into accounts (name) values (:name)"), {"name": name}),
}


class SqlAlchemy:
    def __init__(self, session, store):
        self.session = session
        self.transaction = session.begin
        self.savepoint = session.begin_nested
        self.store = lambda name: store(session, name)

    def look(self):
        self.session.scalars(select(Account)).all()

    def take_rows(self):
        with self.transaction():
            return sorted(self.session.scalars(delete(Account).returning(Account.name)))


@pytest.mark.parametrize("store", STORES.values(), ids=STORES)
@pytest.mark.parametrize("case", ORM_CASES)
def test_sqlalchemy(tmp_path, case, store):
    engine = create_engine(f"sqlite:///{tmp_path}/shop.db")
    Base.metadata.create_all(engine)
    with Session(engine) as session:
        found = play(case, SqlAlchemy(session, store))
    engine.dispose()
    assert found == ORM_CASES[case]


@pytest.mark.parametrize(
    ("change", "names", "requests"),
    [
        (lambda session, account: setattr(account, "name", "by the tool"), ["by the tool"], 2),
        (lambda session, account: session.delete(account), [], 2),
        (lambda session, account: None, ["by the job"], 1),
        (lambda session, account: session.flush(), ["by the job"], 1),
        (lambda session, account: (setattr(account, "name", "flushed"), session.flush()), ["flushed"], 2),
        (lambda session, account: (session.flush(), STORES["bulk"](session, "bulk")), ["bulk", "by the job"], 2),
    ],
)
def test_a_change_to_an_object_that_the_job_has_loaded(tmp_path, change, names, requests):
    engine = create_engine(f"sqlite:///{tmp_path}/shop.db")
    Base.metadata.create_all(engine)
    with Session(engine) as session, Sandbox() as sandbox:
        database = SqlAlchemy(session, lambda session, _: change(session, session.get(Account, 1)))
        service = Service(database)
        with session.begin():
            session.add(Account(id=1, name="new"))

        def work(stumble):
            with session.begin():
                account = session.get(Account, 1)
                account.name = "by the job"
                service.with_key("ada")
                stumble()

        retry(sandbox, work)
        assert (database.take_rows(), len(service.requests)) == (names, requests)
    engine.dispose()


@pytest.mark.parametrize("store", [add_and_flush, STORES["text"]])
def test_a_session_in_autocommit_mode_has_committed_what_it_has_sent(store):
    engine = create_engine("sqlite://", isolation_level="AUTOCOMMIT")
    Base.metadata.create_all(engine)
    with Session(engine) as session:
        assert play(rolled_back, SqlAlchemy(session, store)) == [["ada", "bob"], ["+ada", "+bob"], 2]
    engine.dispose()


def test_an_inner_tools_query_flushes_the_outer_tools_object():
    engine = create_engine("sqlite://")
    Base.metadata.create_all(engine)
    with Session(engine) as session:
        database = SqlAlchemy(session, STORES["add"])
        inner = Service(database).declare("look_up", KEY, lambda _: database.look())
        database.store = lambda name: (STORES["add"](session, name), inner(name))
        assert play(rolled_back, database) == ORM_CASES[rolled_back]
    engine.dispose()


def test_a_savepoint_that_a_failed_flush_has_rolled_back():
    engine = create_engine("sqlite://", connect_args={"autocommit": False})
    Base.metadata.create_all(engine)
    with Session(engine) as session, Sandbox() as sandbox:
        database = SqlAlchemy(session, add_and_flush)
        service = Service(database)
        bad_names = [None]

        def work(stumble):
            with session.begin(), suppress(IntegrityError), session.begin_nested():
                service.with_key("ada")
                if bad_names:
                    add_and_flush(session, bad_names.pop())
            stumble()

        retry(sandbox, work)
        assert (database.take_rows(), service.statement) == (["ada"], ["+ada"])
    engine.dispose()


def test_a_tool_changes_its_callers_new_object_in_place():
    engine = create_engine("sqlite://")
    Base.metadata.create_all(engine)
    orders = []

    def note(session, name):
        orders[-1].notes["account"] = name
        session.flush()

    with Session(engine) as session, Sandbox() as sandbox:
        service = Service(SqlAlchemy(session, note))

        def work(stumble):
            with session.begin():
                orders.append(Order(notes={}))
                session.add(orders[-1])
                service.with_key("ada")
                stumble()

        retry(sandbox, work)
        assert session.scalars(select(Order.notes)).all() == [{"account": "ada"}]
    engine.dispose()


def test_a_tool_writes_through_a_raw_cursor_after_its_callers_flush():
    engine = create_engine("sqlite://", creator=lambda: sqlite3.connect(":memory:"))
    Base.metadata.create_all(engine)

    def store_raw(session, name):
        session.scalars(select(Account)).all()
        session.connection().connection.cursor().execute("insert into accounts (name) values (?)", (name,))

    with Session(engine) as session, Sandbox() as sandbox:
        service = Service(SqlAlchemy(session, store_raw))

        def work(stumble):
            with session.begin():
                session.add(Account(name="the job's"))
                service.with_key("ada")
                stumble()

        retry(sandbox, work)
        assert service.database.take_rows() == ["ada", "the job's"]
    engine.dispose()


def test_a_tools_own_session_hides_no_write_on_its_callers_connection():
    engine = create_engine("sqlite://")
    Base.metadata.create_all(engine)

    class Audited(Sqlite):
        def store(self, name):
            super().store(name)
            with Session(engine) as session, session.begin():
                add_and_flush(session, name)

    with closing(sqlite3.connect(":memory:")) as connection:
        assert play(rolled_back, Audited(connection)) == ORM_CASES[rolled_back]
    engine.dispose()


def test_a_job_warns_if_it_ends_before_its_transaction(caplog):
    engine = create_engine("sqlite://")
    Base.metadata.create_all(engine)
    with Session(engine) as session, Sandbox(), session.begin(), workflow("job", retry_within="30m"):
        Service(SqlAlchemy(session, add_and_flush)).with_key("ada")
    engine.dispose()
    assert "ends before the transaction in which open_account has written" in caplog.text


@pytest.mark.parametrize(("end", "kinds"), [(Session.commit, []), (Session.rollback, ["failed_after_success"])])
def test_an_operator_hears_of_a_rollback_that_follows_the_success(end, kinds):
    engine = create_engine("sqlite://")
    Base.metadata.create_all(engine)
    with Session(engine) as session, Sandbox() as sandbox:
        service = Service(SqlAlchemy(session, add_and_flush))
        with workflow("job", retry_within="30m"):
            service.with_key("ada")
            service.with_key("bob")
        end(session)
        sandbox.advance("1m")
        assert [each.kind for each in sandbox.incidents()] == kinds
        assert all("rows that its tools wrote are lost" in repr(each) for each in sandbox.incidents())
    engine.dispose()
    assert service.statement == ["+ada", "+bob"]


@pytest.mark.parametrize("store", STORES.values(), ids=STORES)
@pytest.mark.parametrize(("case", "is_reported"), OWN_WRITE_CASES.items())
def test_an_operator_hears_of_the_marks_that_a_rollback_leaves(case, is_reported, store):
    engine = create_engine("sqlite://")
    Base.metadata.create_all(engine)
    with Session(engine) as session:
        counts = count_reports(case, SqlAlchemy(session, store))
    engine.dispose()
    assert counts == [0, is_reported, is_reported]


@pytest.fixture
def nightly():
    """A batch that bills those whom its own table does not name."""
    engine = create_engine("sqlite://")
    Base.metadata.create_all(engine)
    with Session(engine) as session, Sandbox() as sandbox:
        service = Service(SqlAlchemy(session, add_and_flush))
        service.database.look = lambda: None

        def bill(*names):
            billed = session.scalars(select(Account.name)).all()
            for name in (each for each in names if each not in billed):
                service.reading(name)
                session.add(Account(name=name))
                session.commit()

        yield sandbox, service, bill
    engine.dispose()


@pytest.mark.parametrize("wait", ["40m", "3h"])
def test_the_marks_of_a_killed_batch_are_reported_and_hold_up_no_delivery(nightly, wait):
    sandbox, service, bill = nightly
    service.verified.probe(lambda: Present("bob"))
    options = {"retry_within": "30m", "remember_for": "14d"}
    with suppress(AgentKilled), workflow("monday", **options):
        bill("ada")
        sandbox.kill_in(service.verified)
        service.verified("bob")
    sandbox.advance(wait)
    [incident] = sandbox.incidents()
    assert (incident.kind, "-ada" in service.statement) == ("contradiction", True)
    service.database.session.execute(delete(Account))
    with workflow("monday", **options):
        bill("ada")
        service.verified("bob")
    assert service.statement.count("+ada") == 2
    sandbox.advance("3h")
    assert [each.incident_id for each in sandbox.incidents()] == [incident.incident_id]
    sandbox.decide(incident, "mark-undone")
    sandbox.advance("3h")
    assert (sandbox.incidents(), service.statement.count("-ada")) == ([], 1)


@pytest.mark.parametrize("gives_up", [False, True])
def test_so_is_a_mark_that_is_committed_after_its_try(nightly, gives_up):
    sandbox, service, _ = nightly
    session = service.database.session
    with suppress(KeyError), workflow("monday", retry_within="30m", fail_on=(KeyError,) if gives_up else ()):
        session.scalars(select(Account)).all()
        service.reading("ada")
        add_and_flush(session, "ada")
        raise KeyError
    sandbox.advance("1m")
    session.commit()
    sandbox.advance("10m")
    assert ("-ada" in service.statement) == gives_up
    sandbox.advance("30m")
    assert (service.statement, [each.kind for each in sandbox.incidents()]) == (["+ada", "-ada"], ["contradiction"])


def test_an_application_that_undoes_its_job_repairs_its_marks_itself(nightly):
    sandbox, service, bill = nightly
    with workflow("monday", retry_within="30m", undo_for="1h"):
        bill("ada")
    assert undo("monday").is_undone
    sandbox.advance("1m")
    assert (service.statement, sandbox.incidents()) == (["+ada", "-ada"], [])


def test_a_mark_does_not_keep_a_retry_from_continuing(nightly):
    sandbox, service, bill = nightly
    with suppress(ConnectionError), workflow("monday", retry_within="30m"):
        bill("ada")
        raise ConnectionError
    sandbox.advance("10m")
    with workflow("monday", retry_within="30m"):
        bill("ada", "bob")
    sandbox.advance("1h")
    assert (service.statement, sandbox.incidents()) == (["+ada", "+bob"], [])


@pytest.mark.parametrize(("tries", "positions"), [(2, [1]), (1, [1, 2])])
@pytest.mark.parametrize("colleague", [None, 7])
@pytest.mark.parametrize("has_commit", [False, True])
def test_the_undo_of_a_rolled_back_cursor_blames_only_a_real_writer(tries, positions, colleague, has_commit):
    engine = create_engine("sqlite://", poolclass=StaticPool, connect_args={"check_same_thread": False})
    session = Session(engine)

    @reversible("batch.advance", resources=["'cursor'"], idempotency="natural")
    def advance(position: int) -> None:
        session.execute(text("update cursor set position = :position"), {"position": position})

    @advance.capture(writes="input.position")
    def read() -> int:
        return session.scalar(text("select position from cursor"))

    @advance.restore(arguments={"position": "captured"})
    def move(position: int) -> None:
        advance.__wrapped__(position)
        session.commit()

    session.execute(text("create table cursor as select 0 as position"))
    session.commit()
    with session, Sandbox() as sandbox:
        for _ in range(tries):
            with suppress(ConnectionError), workflow("job", retry_within="30m"):
                if has_commit:
                    advance(10)
                    session.commit()
                for position in positions:
                    advance(10 + position)
                session.rollback()
                raise ConnectionError
        if colleague:
            move(colleague)
        sandbox.advance("1h")
        kinds = ["changed_since"] if colleague and has_commit else []
        assert (read(), [each.kind for each in sandbox.incidents()]) == (colleague or 0, kinds)
    engine.dispose()


@pytest.mark.parametrize(
    ("store", "by_colleague", "left", "kinds"),
    [
        ("row", {}, {"name": "ada", "city": "Rome"}, []),
        ("row", {"name": "cy"}, {"name": "cy", "city": "Rome"}, []),
        ("row", {"city": "Oslo"}, {"name": "ada", "city": "Oslo"}, []),
        ("row", {"name": "bob"}, {"name": "bob", "city": "Rome"}, ["changed_since"]),
        ("service", {}, {"name": "ada", "city": "Rome"}, []),
        ("service", {"name": "cy"}, {"name": "cy", "city": "Rome"}, ["changed_since"]),
        ("service", {"city": "Oslo"}, {"name": "bob", "city": "Oslo"}, ["changed_since"]),
    ],
)
def test_a_rollback_excuses_a_write_only_if_its_capture_reads_that_table(tmp_path, store, by_colleague, left, kinds):
    """With a service, the rolled-back row is only a log."""
    engine = create_engine(f"sqlite:///{tmp_path}/shop.db")
    Base.metadata.create_all(engine)
    at_service = {"name": "ada", "city": "Rome"}

    @reversible("rename", resources=["'customer'"], idempotency="natural")
    def rename(name: str) -> None:
        if store == "row":
            order = session.get(Order, 1)
            order.notes = {**order.notes, "name": name}  # it is never flushed
        else:
            at_service["name"] = name
            session.add(Account(name=name))

    @rename.capture(writes=lambda name, captured: {**captured, "name": name})
    def read() -> dict:
        with Session(engine) as own:
            notes = dict(own.get(Order, 1).notes)
        return notes if store == "row" else dict(at_service)

    @rename.restore(arguments={"values": "captured"})
    def write(values: dict) -> None:
        at_service.update(values)
        with Session(engine) as own, own.begin():
            own.merge(Order(id=1, notes=dict(at_service)))

    write({})
    with Sandbox() as sandbox, Session(engine) as session:
        with suppress(ConnectionError), workflow("job", retry_within="30m"), session.begin():
            rename("bob")
            raise ConnectionError
        write(by_colleague)
        sandbox.advance("1h")
        assert (read(), [each.kind for each in sandbox.incidents()]) == (left, kinds)
    engine.dispose()


def test_an_operator_hears_of_a_call_whose_record_the_job_has_rolled_back():
    engine = create_engine("sqlite://")
    Base.metadata.create_all(engine)
    with Session(engine) as session:
        check_skipped_records(SqlAlchemy(session, add_and_flush))
    engine.dispose()


def test_django(tmp_path):
    command = [sys.executable, "-m", "tests.services.django_job", tmp_path / "shop.db"]
    ran = subprocess.run(command, cwd=Path(__file__).parents[2], capture_output=True, text=True, check=False)
    assert ran.returncode == 0, ran.stderr
    books, reports = map(json.loads, ran.stdout.splitlines())
    assert books == {case.__name__: expected for case, expected in ORM_CASES.items()}
    assert reports == {case.__name__: [0, is_reported, is_reported] for case, is_reported in OWN_WRITE_CASES.items()}
