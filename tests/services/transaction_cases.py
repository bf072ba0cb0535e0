"""Jobs and chats whose tool opens an account at a service, and stores a row in its caller's transaction.

A database has `transaction`, `savepoint`, `store`, `look` and `take_rows`. Each case is listed with the committed rows,
the service's statement and the number of requests that it must leave.
"""

from contextlib import suppress

from amends.integrations import answering
from amends.integrations.tool_loop import protect
from amends.producers import workflow
from amends.testing import Sandbox
from amends.tools import KEY, Rejected, compensable, current_step


class Service:
    def __init__(self, database):
        self.statement = []
        self.requests = []
        self.database = database
        self.with_key = self.declare("open_account", KEY, database.store)
        self.without_key = self.declare("open_legacy", "", database.store)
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
        tool = compensable(tool_name, resources=["input.name"])(open_account)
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


def chat_rolled_back(sandbox, service, *, is_committed=False):
    tools = protect([service.with_key], chat="keep")
    for number in (1, 2):
        with suppress(ConnectionError), answering("first"), tools.task(thread="chat") as task:
            with service.database.transaction():
                task.call_tools([("open_account", {"name": "ada"}, f"call-{number}")])
                if number == 1 and not is_committed:
                    raise ConnectionError
            if number == 1:
                raise ConnectionError
            task.finish("Done.")


def chat_committed(sandbox, service):
    chat_rolled_back(sandbox, service, is_committed=True)


BOTH = ["ada", "bob"]
OPENED = ["+ada", "+bob"]
CASES = {
    rolled_back: [BOTH, OPENED, 4],
    rolled_back_without_a_key: [BOTH, ["+ada", "+ada", "+bob", "+bob", "-ada", "-bob"], 4],
    rolled_back_without_a_write: [[], OPENED, 2],
    committed: [BOTH, OPENED, 2],
    half_committed: [BOTH, OPENED, 3],
    savepoint_rolled_back: [BOTH, OPENED, 3],
    savepoint_released_and_rolled_back: [BOTH, OPENED, 4],
    chat_rolled_back: [["ada"], ["+ada"], 2],
    chat_committed: [["ada"], ["+ada"], 1],
}


def play(case, database, **options):
    with Sandbox(**options) as sandbox:
        service = Service(database)
        case(sandbox, service)
        sandbox.advance("45m")
        assert sandbox.incidents() == []
    return [database.take_rows(), sorted(service.statement), len(service.requests)]
