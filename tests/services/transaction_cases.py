"""Jobs and chats whose tool opens an account at a service, and stores a row in its caller's transaction.

A database has `transaction`, `savepoint`, `store`, `look` and `take_rows`. Each case is listed with the committed rows,
the service's statement and the number of requests that it must leave.
"""

from contextlib import closing, contextmanager, suppress

from amends.integrations import answering
from amends.integrations.tool_loop import protect
from amends.producers import workflow
from amends.testing import AgentKilled, Sandbox
from amends.tools import KEY, OutcomeUnknown, Present, Rejected, StillThere, Undone, compensable, current_step


class DbApi:
    """A connection of a plain driver, whose transactions begin by themselves."""

    def __init__(self, connection):
        self.connection = connection

    def run(self, *statement, **options):
        with closing(self.connection.cursor(**options)) as cursor:
            cursor.execute(*statement)
            return cursor.fetchall() if cursor.description else None

    @contextmanager
    def transaction(self):
        try:
            yield
        except BaseException:
            self.connection.rollback()
            raise
        self.connection.commit()

    @contextmanager
    def savepoint(self):
        self.run("savepoint here")
        try:
            yield
        except Exception:
            self.run("rollback to savepoint here")
            raise
        self.run("release savepoint here")

    def store(self, name):
        self.run("insert into accounts values (%s)", (name,))

    def look(self):
        self.run("select name from accounts")

    def take_rows(self):
        with self.transaction():
            rows = self.run("select name from accounts")
            self.run("delete from accounts")
        return sorted(name for (name,) in rows)


class Sqlite:
    def __init__(self, connection):
        self.connection = connection
        self.run("create table if not exists accounts (name text)")

    def run(self, *statement):
        return self.connection.execute(*statement)

    def transaction(self):
        return self.connection

    @contextmanager
    def savepoint(self):
        self.run("savepoint here")
        try:
            yield
        except Exception:
            self.run("rollback transaction to savepoint here")
            raise
        self.run("release here")

    def store(self, name):
        self.run("insert into accounts values (?)", (name,))

    def look(self):
        self.run("select name from accounts").fetchall()

    def take_rows(self):
        with self.transaction():
            return sorted(name for (name,) in self.run("delete from accounts returning name").fetchall())


class Service:
    def __init__(self, database):
        self.statement = []
        self.requests = []
        self.database = database
        self.with_key = self.declare("open_account", KEY, database.store)
        self.without_key = self.declare("open_legacy", "", database.store)
        self.verified = self.declare("open_verified", KEY, database.store)
        self.verified.verify(lambda name: Undone() if f"-{name}" in self.statement else StillThere())
        self.reading = self.declare("open_unstored", KEY, lambda name: database.look())

    def declare(self, tool_name, default_key, use_database):
        def open_account(name: str, key: str = default_key) -> str:
            key = key or current_step().key
            if key not in self.requests:
                self.statement.append(f"+{name}")
            self.requests.append(key)
            use_database(name)
            return name

        open_account.__name__ = tool_name
        tool = compensable(tool_name, resources=["input.name"], settles_in="1ms")(open_account)
        tool.undo(arguments={"name": "input.name"})(lambda name, key=KEY: self.statement.append(f"-{name}"))
        return tool


def retry(sandbox, work):
    """Run a job until it succeeds. Its first try raises where it calls `stumble`."""
    errors = [ConnectionError]

    def stumble():
        if errors:
            raise errors.pop()

    for _ in range(3):
        with suppress(ConnectionError, Rejected), workflow("job", retry_within="30m"):
            return work(stumble)
        sandbox.advance("2m")
    raise AssertionError("the job has not succeeded")


def rolled_back(sandbox, service, tool=None):
    def work(stumble):
        with service.database.transaction():
            for name in ("ada", "bob"):
                (tool or service.with_key)(name)
            stumble()

    retry(sandbox, work)


def rolled_back_without_a_key(sandbox, service):
    rolled_back(sandbox, service, service.without_key)


def rolled_back_in_an_inner_tool(sandbox, service):
    @compensable("onboard", resources=["input.name"])
    def onboard(name: str, key: str = KEY) -> str:
        return service.with_key(name)

    onboard.undo()(lambda key=KEY: None)
    rolled_back(sandbox, service, onboard)


def callers_row_before_a_reading_tool(sandbox, service):
    """The tool's query makes an ORM send its caller's row. That must not cost the keyless call a fresh start."""
    tool = service.declare("open_unstored_legacy", "", lambda name: service.database.look())

    def work(stumble):
        with service.database.transaction():
            service.database.store("ada")
            tool("ada")
            stumble()

    retry(sandbox, work)


def killed_without_a_key(sandbox, service, rows_before=()):
    """The probe finds the account, but the row has gone with the process."""
    service.without_key.probe(lambda: Present("ada"))
    sandbox.kill_in(service.without_key)

    def work(_):
        with service.database.transaction():
            for name in rows_before:
                service.database.store(name)
            service.without_key("ada")

    with suppress(AgentKilled):
        retry(sandbox, work)
    retry(sandbox, work)


def killed_after_another_write(sandbox, service):
    killed_without_a_key(sandbox, service, ["bob"])


def timed_out_without_a_write(sandbox, service):
    """The process has seen that the tool left no row, so the probe's word is enough."""
    tool = service.declare("open_unstored_legacy", "", lambda name: service.database.look())
    tool.probe(lambda: Present("ada"))
    sandbox.lose_answer(tool)

    def work(_):
        with service.database.transaction():
            tool("ada")

    with suppress(TimeoutError):
        retry(sandbox, work)
    retry(sandbox, work)


def rolled_back_without_a_write(sandbox, service):
    rolled_back(sandbox, service, service.reading)


def committed(sandbox, service):
    def work(stumble):
        with service.database.transaction():
            service.with_key("ada")
            service.without_key("bob")
        stumble()

    retry(sandbox, work)


def half_committed(sandbox, service):
    def work(stumble):
        with service.database.transaction():
            service.with_key("ada")
        with service.database.transaction():
            service.with_key("bob")
            stumble()

    retry(sandbox, work)


def savepoint_rolled_back(sandbox, service):
    def work(stumble):
        has_failed = True
        with service.database.transaction():
            service.with_key("ada")
            with suppress(ConnectionError), service.database.savepoint():
                service.with_key("bob")
                stumble()
                has_failed = False
        if has_failed:
            raise ConnectionError

    retry(sandbox, work)


def savepoint_released_and_rolled_back(sandbox, service):
    def work(stumble):
        with service.database.transaction():
            service.with_key("ada")
            with service.database.savepoint():
                service.with_key("bob")
            stumble()

    retry(sandbox, work)


def tried_again_within_a_try(sandbox, service):
    def work(stumble):
        for _ in range(2):
            with suppress(ConnectionError), service.database.transaction():
                service.with_key("ada")
                service.with_key("bob")
                return stumble()
        raise AssertionError("the transaction has not been committed")

    retry(sandbox, work)


def cancelled_by_a_colleague(sandbox, service):
    """No retry may restore the row of an account that was closed, and whose key the service remembers."""
    with suppress(ConnectionError), workflow("job", retry_within="30m"):
        with service.database.transaction():
            service.verified("ada")
        raise ConnectionError
    service.statement.append("-ada")
    service.database.take_rows()
    for _ in range(2):
        sandbox.advance("1m")
        with suppress(OutcomeUnknown), workflow("job", retry_within="30m"), service.database.transaction():
            service.verified("ada")
    with workflow("job", retry_within="30m"):
        pass  # the job now reads that the account is closed


def chat_retyped(sandbox, service):
    chat_rolled_back(sandbox, service, message="second")


def chat_rolled_back(sandbox, service, *, is_committed=False, message="first"):
    tools = protect([service.with_key], chat="keep")
    for number in (1, 2):
        turn = answering("first" if number == 1 else message)
        with suppress(ConnectionError), turn, tools.task(thread="chat") as task:
            with service.database.transaction():
                for id in ("first", "repeated"):
                    task.call_tools([("open_account", {"name": "ada"}, f"{id}-{number}")])
                if number == 1 and not is_committed:
                    raise ConnectionError
            if number == 1:
                raise ConnectionError
            task.finish("Done.")


def chat_finished_by_a_later_message(sandbox, service):
    """Retry does other work, so the account stays without its row until the user asks for it again."""
    tools = protect([service.with_key], chat="keep")
    notices = []
    for number, (message, name) in enumerate([("first", "ada"), ("first", "bob"), ("second", "ada")]):
        with suppress(ConnectionError), answering(message) as turn, tools.task(thread="chat") as task:
            with service.database.transaction():
                task.call_tools([("open_account", {"name": name}, f"call-{number}")])
                if number == 0:
                    raise ConnectionError
            task.finish("Done.")
        notices.append(turn.notice)
    warning = "These steps of an interrupted request may be incomplete or no longer in effect: open_account."
    assert notices[1:] == [warning, ""]


def chat_closed_and_opened_again(sandbox, service):
    """The first key would give the user the account that she has closed."""

    @compensable("close_account", resources=["input.name"])
    def close_account(name: str) -> None:
        service.statement.append(f"-{name}")

    close_account.undo()(lambda: None)
    tools = protect([service.with_key, close_account], chat="keep")
    for number, tool in enumerate(["open_account", "close_account", "open_account"]):
        with suppress(ConnectionError), answering(f"m{number}"), tools.task(thread="chat") as task:
            with service.database.transaction():
                task.call_tools([(tool, {"name": "ada"}, f"call-{number}")])
                if number == 0:
                    raise ConnectionError
            task.finish("Done.")


def chat_inside_its_transaction(sandbox, service):
    tools = protect([service.with_key], chat="keep")
    for number in (1, 2):
        transaction = service.database.transaction()
        with suppress(ConnectionError), transaction, answering("first"), tools.task(thread="chat") as task:
            task.call_tools([("open_account", {"name": "ada"}, f"call-{number}")])
            if number == 1:
                raise ConnectionError
            task.finish("Done.")


def chat_insists_without_a_key(sandbox, service):
    tools = protect([service.without_key], chat="keep")
    for calls in (1, 2):
        with suppress(ConnectionError), answering("first") as turn, tools.task(thread="chat") as task:
            with service.database.transaction():
                for number in range(calls):
                    task.call_tools([("open_legacy", {"name": "ada"}, f"call-{calls}-{number}")])
                if calls == 1:
                    raise ConnectionError
            task.finish("Done.")
    assert turn.notice == ""


def chat_committed(sandbox, service):
    chat_rolled_back(sandbox, service, is_committed=True)


BOTH = ["ada", "bob"]
OPENED = ["+ada", "+bob"]
CASES = {
    rolled_back: [BOTH, OPENED, 4],
    rolled_back_without_a_key: [BOTH, ["+ada", "+ada", "+bob", "+bob", "-ada", "-bob"], 4],
    rolled_back_in_an_inner_tool: [BOTH, OPENED, 4],
    callers_row_before_a_reading_tool: [["ada"], ["+ada"], 1],
    killed_after_another_write: [BOTH, ["+ada", "+ada", "-ada"], 2],
    rolled_back_without_a_write: [[], OPENED, 2],
    timed_out_without_a_write: [[], ["+ada"], 1],
    committed: [BOTH, OPENED, 2],
    half_committed: [BOTH, OPENED, 3],
    savepoint_rolled_back: [BOTH, OPENED, 3],
    savepoint_released_and_rolled_back: [BOTH, OPENED, 4],
    tried_again_within_a_try: [BOTH, OPENED, 4],
    cancelled_by_a_colleague: [[], ["+ada", "-ada"], 3],
    chat_retyped: [["ada"], ["+ada"], 2],
    chat_rolled_back: [["ada"], ["+ada"], 2],
    chat_finished_by_a_later_message: [BOTH, OPENED, 3],
    chat_closed_and_opened_again: [["ada"], ["+ada", "+ada", "-ada"], 2],
    chat_inside_its_transaction: [["ada"], ["+ada"], 2],
    chat_insists_without_a_key: [["ada"], ["+ada", "+ada"], 2],
    chat_committed: [["ada"], ["+ada"], 1],
}
ORM_CASES = {**CASES, killed_without_a_key: [["ada"], ["+ada", "+ada", "-ada"], 2]}


def play(case, database, **options):
    with Sandbox(**options) as sandbox:
        service = Service(database)
        case(sandbox, service)
        sandbox.advance("45m")
        assert sandbox.incidents() == []
    return [database.take_rows(), sorted(service.statement), len(service.requests)]
