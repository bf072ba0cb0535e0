"""Jobs that write a row themselves, with a database as in `transaction_cases.py`, and whether each must be warned."""

import logging
from contextlib import suppress
from logging.handlers import BufferingHandler

from tests.services.transaction_cases import Service

from amends.producers import workflow
from amends.testing import Sandbox
from amends.tools import KEY, compensable


def mark(service):
    with service.database.transaction():
        service.database.store("billed")


def call(service):
    with service.database.transaction():
        service.reading("ada")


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
        service.reading("ada")
        service.database.store("billed")
        service.database.look()
        raise KeyError


def marks_after_a_rollback(service):
    rolls_its_mark_back(service)
    mark(service)


def lets_its_tool_write(service):
    with service.database.transaction():
        service.with_key("ada")


OWN_WRITE_CASES = {
    marks_after_a_call: True,
    marks_in_a_child: True,
    marks_after_a_rollback: True,
    marks_before_any_call: False,
    marks_after_a_refusal: False,
    rolls_its_mark_back: False,
    lets_its_tool_write: False,
}


def count_warnings(case, database):
    """Return how often the table is named for a job that succeeds, for one that raises and for one that gives up."""
    counts = []
    for end in ("succeeds", "raises", "gives up"):
        log = BufferingHandler(1000)
        logging.getLogger("amends").addHandler(log)
        with Sandbox(), suppress(ConnectionError), workflow("job", retry_within="30m") as job:
            case(Service(database))
            if end == "raises":
                raise ConnectionError
            if end == "gives up":
                job.fail("no longer wanted")
        logging.getLogger("amends").removeHandler(log)
        counts.append(sum("has written to accounts." in each.getMessage() for each in log.buffer))
        database.take_rows()
    return counts
