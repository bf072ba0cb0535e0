"""Jobs that write a row themselves, with a database as in `transaction_cases.py`, and whether each is reported."""

from contextlib import suppress
from itertools import product

from tests.services.transaction_cases import Service

from amends.producers import once, workflow
from amends.testing import Sandbox
from amends.tools import KEY, compensable


def mark(service):
    with service.database.transaction():
        service.database.look()
        service.database.store("billed")


def call(service, name="ada"):
    with service.database.transaction():
        service.reading(name)


def marks_after_a_call(service):
    call(service)
    mark(service)


def marks_in_a_child(service):
    with workflow("ada"):
        marks_after_a_call(service)


def marks_before_any_call(service):
    mark(service)
    call(service)


def marks_after_a_refusal(service):
    @compensable("decline", refused_by=(KeyError,))
    def decline() -> None:
        raise KeyError

    decline.undo()(lambda key=KEY: None)
    with suppress(KeyError):
        decline()
    mark(service)


def rolls_its_mark_back(service):
    with suppress(KeyError), service.database.transaction():
        service.database.store("begun")
        service.database.look()
        service.reading("ada")
        service.database.store("billed")
        service.database.look()
        raise KeyError


def marks_after_a_rollback(service):
    """amends cannot tell that the second mark is for the same call, so its `abandoned_call` is a known false alarm."""
    rolls_its_mark_back(service)
    mark(service)


def lets_its_tool_write(service):
    with service.database.transaction():
        service.database.look()
        service.with_key("ada")


def only_logs(service):
    call(service)
    with service.database.transaction():
        service.database.store("log")


def mark_failure(service):
    try:
        raise KeyError
    except KeyError:
        mark(service)


def marks_a_failure(service, name="ada"):
    call(service, name)
    mark_failure(service)


def corrects_its_mark(service):
    marks_after_a_call(service)
    mark_failure(service)


def marks_one_billed_and_one_failed(service):
    marks_after_a_call(service)
    marks_a_failure(service, "bob")


def marks_after_a_failure(service):
    marks_a_failure(service)
    mark(service)


def marks_what_it_has_not_found(service):
    class DoesNotExist(Exception):  # noqa: N818 - Django's name
        pass

    try:
        raise DoesNotExist
    except DoesNotExist:
        marks_after_a_call(service)


OWN_WRITE_CASES = {
    marks_after_a_call: True,
    marks_what_it_has_not_found: True,
    marks_in_a_child: True,
    marks_after_a_rollback: True,
    marks_one_billed_and_one_failed: True,
    marks_after_a_failure: True,
    only_logs: False,
    marks_a_failure: False,
    corrects_its_mark: False,
    marks_before_any_call: False,
    marks_after_a_refusal: False,
    rolls_its_mark_back: False,
    lets_its_tool_write: False,
}


def count_reports(case, database):
    """Return how often the table is named for a job that succeeds, for one that raises and for one that gives up."""
    counts = []
    for end in ("succeeds", "raises", "gives up"):
        service = Service(database)
        with Sandbox() as sandbox:
            with suppress(ConnectionError), workflow("job", retry_within="30m") as job:
                case(service)
                if end == "raises":
                    raise ConnectionError
                if end == "gives up":
                    job.fail("no longer wanted")
            sandbox.advance("1h")
            others = [each.kind for each in sandbox.incidents() if "own writes to accounts." not in each.detail]
            has_dropped_a_call = end == "succeeds" and case in (rolls_its_mark_back, marks_after_a_rollback)
            assert others == ["abandoned_call"] * has_dropped_a_call
            counts.append(len(sandbox.incidents()) - len(others))
        assert service.statement.count("-ada") == (end != "succeeds" and "+ada" in service.statement)
        database.take_rows()
    return counts


def skip_after_a_rollback(database, tool_name, *, is_repeated):
    """Return the service's statement and the incidents of a batch that catches a transaction's failure."""
    service = Service(database)
    tool = getattr(service, tool_name)
    with Sandbox() as sandbox:
        with workflow("job", retry_within="30m"):
            with suppress(KeyError), database.transaction():
                service.with_key("ada")
                tool.options(call_id="bob")("bob")
                raise KeyError
            with database.transaction():
                service.with_key("ada")
                if is_repeated:
                    tool.options(call_id="bob")("bob")
        sandbox.advance("1h")
        database.take_rows()
        return [service.statement, [each.kind for each in sandbox.incidents()]]


def skip_in_the_retry(database, tool_name, *, is_repeated):
    """Like `skip_after_a_rollback`, for an order that is cancelled between tries. The second try fails early."""
    service = Service(database)
    tool = getattr(service, tool_name)
    with Sandbox() as sandbox:
        for number in (1, 2, 3):
            with suppress(KeyError), workflow("job", retry_within="30m"), database.transaction():
                if number == 2:
                    raise KeyError
                once("first", service.reading, "ada")
                database.store("begun")
                database.look()
                if number == 1 or is_repeated:
                    tool("bob")
                if number == 1:
                    raise KeyError
        sandbox.advance("1h")
        database.take_rows()
        return [service.statement, [each.kind for each in sandbox.incidents()]]


def skip_in_each_try(database, tool_name, *, is_repeated):
    """Like `skip_after_a_rollback`, for a record that fails again after an outage has ended the first try."""
    service = Service(database)
    with Sandbox() as sandbox:
        for number in (1, 2):
            with suppress(ConnectionError), workflow("job", retry_within="30m"):
                call(service)
                with suppress(KeyError), database.transaction():
                    database.store("begun")
                    database.look()
                    getattr(service, tool_name)("bob")
                    if number == 1 or not is_repeated:
                        raise KeyError
                if number == 1:
                    raise ConnectionError
        sandbox.advance("1h")
        database.take_rows()
        return [service.statement, [each.kind for each in sandbox.incidents()]]


def check_skipped_records(database):
    for skip, tool_name in product(
        (skip_after_a_rollback, skip_in_the_retry, skip_in_each_try), ("with_key", "reading")
    ):
        assert skip(database, tool_name, is_repeated=True) == [["+ada", "+bob"], []]
        assert skip(database, tool_name, is_repeated=False) == [["+ada", "+bob"], ["abandoned_call"]]
