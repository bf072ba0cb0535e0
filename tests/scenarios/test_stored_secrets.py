"""A call stores its secret argument, and the capture reads it back. The ledger gets a digest, and the undo works."""

from contextlib import suppress
from typing import Annotated

import pytest
from pydantic import BaseModel, SecretStr

from amends.producers import workflow
from amends.testing import Sandbox
from amends.tools import Present, Secret, reversible

OLD = {"account": "XX00OLD", "city": "Rome"}
NEW = "xx00 private"
STORED = "XX00PRIVATE"  # the bank normalises it


class Details(BaseModel):
    account: SecretStr


@pytest.fixture
def record():
    return dict(OLD)


@pytest.fixture
def box():
    with Sandbox() as sandbox:
        yield sandbox
        assert "private" not in repr([sandbox.events(), sandbox.incidents()]).lower()


def declare(record, function, name="bank.set_account"):
    tool = reversible(name)(function)

    @tool.capture
    def read() -> dict:
        return dict(record)

    @tool.restore(arguments={"old": "captured"})
    def restore(old: dict) -> None:
        record.update(old)

    return tool


def declare_setter(record, error=None):
    def set_account(account: Annotated[str, Secret]) -> None:
        record["account"] = account.upper().replace(" ", "")
        if error:
            raise error

    return declare(record, set_account)


def test_the_old_value_is_restored(box, record):
    with box.failing_workflow():
        declare_setter(record)(NEW)
    assert (record, box.incidents()) == (OLD, [])


def test_a_secret_field_of_a_model_counts_too(box, record):
    def set_details(details: Details) -> None:
        record["account"] = details.account.get_secret_value()

    with box.failing_workflow():
        declare(record, set_details)(Details(account=SecretStr(NEW)))
    assert (record, box.incidents()) == (OLD, [])


def test_a_colleagues_edit_is_a_conflict_whose_incident_omits_the_current_value(box, record):
    with box.failing_workflow():
        declare_setter(record)(NEW)
        record["city"] = "Pisa"
    assert record == {"account": STORED, "city": "Pisa"}
    assert [each.kind for each in box.incidents()] == ["changed_since"]


def test_a_probes_after_image_is_compared_by_its_digest(box, record):
    set_account = declare_setter(record, TimeoutError())

    @set_account.probe
    def find() -> Present:
        return Present(written={**OLD, "account": STORED})

    with box.failing_workflow(), suppress(TimeoutError):
        set_account(NEW)
    box.advance("1h")
    assert (record, box.incidents()) == (OLD, [])


def test_a_result_or_a_before_image_that_holds_the_secret_is_warned_of(record, caplog):
    def echo(account: Annotated[str, Secret]) -> str:
        return account

    record["account"] = NEW
    with Sandbox(), workflow("change"):
        assert declare(record, echo, "bank.echo")(NEW) == NEW
    assert "the before-image of bank.echo holds a secret" in caplog.text
    assert "the result of bank.echo holds a secret" in caplog.text
    assert NEW not in caplog.text
