"""A bank that keeps a statement, and a job that stumbles after it has charged."""

import uuid

import pytest
from tests.support.upgrade_shop import BrokenError

from amends.producers import workflow
from amends.tools import KEY, Absent, Present, Step, compensable, current_step


class DeclinedError(Exception):
    pass


class Bank:
    def __init__(self, *, has_keys=True, wrap=dict, name="bank.charge", **options):
        self.statement = []
        self.payments = {}  # by key
        self.declined = set()
        self.is_down = False

        @compensable(name, refused_by=(DeclinedError,), **options)
        def charge(order: int, note: str = "", key: str = KEY if has_keys else ""):
            key = key or current_step().key
            if note in self.declined:
                raise DeclinedError
            if not (has_keys and key in self.payments):
                self.payments[key] = str(uuid.uuid4())
                self.statement.append(order)
            return wrap(id=self.payments[key])

        @charge.undo(arguments={"id": "output.id", "order": "input.order"})
        def refund(id: str, order: int) -> None:
            self.statement.append(-order)

        @charge.probe
        def find(step: Step):
            if self.is_down:
                raise ConnectionError
            return (
                Present({"id": self.payments[step.key]}, evidence=step.key) if step.key in self.payments else Absent()
            )

        self.charge = charge


def job(**options):
    return workflow("job", retry_within="30m", **options)


def stumble(work, error=BrokenError, **options):
    with pytest.raises(error), job(**options):  # noqa: PT012 - the block is the job
        work()
        raise BrokenError


def assert_statement(sandbox, bank, *lines):
    sandbox.advance("45m")
    assert (bank.statement, sandbox.incidents()) == (list(lines), [])
