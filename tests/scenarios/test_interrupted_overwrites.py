"""An overwrite is restored after a kill if its value is known, and another writer's change needs one decision."""

from __future__ import annotations

from contextlib import suppress
from typing import Any
from unittest.mock import patch

import pytest

from amends.processors.aggregate.safeguards import overwrites
from amends.producers import workflow
from amends.schemas.facts import UndoEvent
from amends.schemas.payload.codec import decode_payload
from amends.testing import AgentKilled, Sandbox
from amends.tools import KEY, Absent, InUse, Present, Step, compensable, reversible


class Bank:
    """Keeps balances. Only the bank knows its fee, but it offers a dry run and a journal."""

    def __init__(self, knows="", **options):
        self.balances, self.journal, self.refunds = {"ada": 100, "bob": 100}, {}, []

        @reversible("bank.withdraw", **options)
        def withdraw(account: str, cents: int, key: str = KEY) -> None:
            self.balances[account] = self.journal.setdefault(key, self.balances[account] - cents - 1)

        def dry_run(cents: int, captured: int) -> int:
            if knows == "nothing":
                raise ConnectionError
            return captured - cents - 1

        @withdraw.capture(**{"writes": dry_run} if knows in ("dry run", "nothing") else {})
        def balance(account: str) -> int | None:
            return self.balances.get(account)

        @withdraw.restore(arguments={"account": "input.account", "before": "captured"})
        def put_back(account: str, before: int) -> None:
            self.balances[account] = before

        def in_journal(step: Step) -> Present | Absent:
            if step.key not in self.journal:
                return Absent()
            return Present(written=self.journal[step.key]) if knows == "journal" else Present(self.balances["ada"])

        if knows in ("journal", "current value"):
            withdraw.probe(in_journal)

        @compensable("bank.charge")
        def charge() -> str:
            return "charge-1"

        @charge.undo(arguments={"id": "output"})
        def refund(id: str) -> None:
            self.refunds.append(id)

        self.withdraw, self.charge = withdraw, charge


@pytest.fixture
def sandbox():
    with Sandbox() as sandbox:
        yield sandbox


def kinds(sandbox):
    return [each.kind for each in sandbox.incidents()]


def kill_inside(sandbox, bank):
    sandbox.kill_in(bank.withdraw)
    with suppress(AgentKilled), workflow("test"):
        bank.withdraw("ada", 30)


@pytest.mark.parametrize(
    ("knows", "balance", "incidents"),
    [("dry run", 100, []), ("journal", 100, []), ("nothing", 69, ["changed_since"]), ("", 69, ["changed_since"])],
)
def test_a_kill_inside_a_write_is_restored_if_the_written_value_is_known(sandbox, knows, balance, incidents):
    bank = Bank(knows)
    kill_inside(sandbox, bank)
    sandbox.settle()
    assert (bank.balances["ada"], kinds(sandbox)) == (balance, incidents)


@pytest.mark.parametrize("knows", ["dry run", "journal", "current value"])
def test_another_writers_change_is_kept(sandbox, knows):
    bank = Bank(knows)
    kill_inside(sandbox, bank)
    bank.balances["ada"] += 500
    sandbox.settle()
    assert (bank.balances["ada"], kinds(sandbox)) == (569, ["changed_since"])


def test_a_failed_prediction_does_not_stop_the_call_or_its_undo(sandbox, caplog):
    bank = Bank("nothing")
    with sandbox.failing_workflow():
        bank.withdraw("ada", 30)
    assert (bank.balances["ada"], sandbox.phase()) == (100, "COMPENSATED")
    assert "was not predicted" in caplog.text


def overtaken(sandbox, **options):
    bank = Bank(**options)
    with sandbox.failing_workflow():
        bank.charge()
        for account, cents in (("bob", 9), ("ada", 9), ("ada", 19), ("ada", 29)):
            bank.withdraw(account, cents)
        bank.balances["ada"] = 7
    return bank


@pytest.mark.parametrize("options", [{}, {"resources": ["input.account"]}])
def test_earlier_writes_to_the_record_wait_behind_one_incident_and_block_nothing_else(sandbox, options):
    bank = overtaken(sandbox, **options)
    assert (bank.balances, bank.refunds, kinds(sandbox)) == ({"ada": 7, "bob": 100}, ["charge-1"], ["changed_since"])
    assert (sandbox.status().open_undos, sandbox.status().dead_undos) == (0, 1)
    (failed,) = (each for each in sandbox.events() if isinstance(each, UndoEvent) and each.current)
    assert (decode_payload(failed.expected), decode_payload(failed.current)) == (40, 7)
    sandbox.decide(sandbox.incidents()[0], "undo-anyway")
    assert (bank.balances["ada"], sandbox.phase()) == (100, "COMPENSATED")


def test_restoring_anyway_overwrites_only_the_value_that_the_operator_saw(sandbox):
    bank = overtaken(sandbox)
    bank.balances["ada"] = 8
    sandbox.decide(sandbox.incidents()[0], "undo-anyway")
    assert (bank.balances["ada"], kinds(sandbox)) == (8, ["changed_since"])


def test_a_write_to_a_whole_record_waits_behind_an_incident_about_a_part(sandbox):
    customer = {"name": "Ada", "lines": {"1": "basic"}}

    @reversible("crm.rename")
    def rename(id: int, name: str) -> None:
        customer["name"] = name

    rename.capture(lambda: {**customer, "lines": dict(customer["lines"])})

    @rename.restore(arguments={"id": "input.id", "before": "captured"})
    def restore_customer(id: int, before: dict[str, Any]) -> None:
        customer.update(before)

    @reversible("crm.set_plan")
    def set_plan(id: int, line: str, plan: str) -> None:
        customer["lines"][line] = plan

    set_plan.capture(lambda line: customer["lines"][line])

    @set_plan.restore(arguments={"id": "input.id", "line": "input.line", "plan": "captured"})
    def restore_plan(id: int, line: str, plan: str) -> None:
        customer["lines"][line] = plan

    with sandbox.failing_workflow():
        rename(7, "Ada L.")
        set_plan(7, "1", "plus")
        customer["lines"]["1"] = "theirs"
    assert kinds(sandbox) == ["changed_since"]
    sandbox.decide(sandbox.incidents()[0], "undo-anyway")
    assert customer == {"name": "Ada", "lines": {"1": "basic"}}


def test_a_record_that_another_writer_changed_is_not_deleted_by_the_undo_of_its_creation(sandbox):
    bank = Bank()

    @reversible("bank.open")
    def open_account() -> str:
        bank.balances["acct_1001"] = 50
        return "acct_1001"

    open_account.undo(arguments={"account": "output"})(lambda account: bank.balances.pop(account))
    with sandbox.failing_workflow():
        bank.withdraw(open_account(), 9)
        bank.balances["acct_1001"] = 7
    assert (bank.balances["acct_1001"], kinds(sandbox)) == (7, ["changed_since"])


@pytest.mark.parametrize(("overwrites", "left"), [(False, ["answered"]), (True, ["plain", "answered"])])
def test_with_go_on_calls_on_one_resource_wait_for_each_other_only_if_they_overwrite_it(sandbox, overwrites, left):
    messages = []
    declare = compensable("chat.post", resources=["input.channel"], around_waiting="go_on")
    post = declare(lambda channel, text: messages.append(text))
    post.capture(overwrites=overwrites)(lambda: {"sent_at": 0})
    post.undo(arguments={"text": "input.text"})(lambda text: InUse() if text == "answered" else messages.remove(text))
    with sandbox.failing_workflow():
        post("general", "plain")
        post("general", "answered")
    assert (messages, kinds(sandbox)) == (left, ["changed_since"])


def test_each_pair_of_overwrites_is_compared_at_most_once_in_a_rollback_whose_undos_all_fail(sandbox):
    bank, accounts = Bank(), [f"account-{number}" for number in range(20)]
    counting = patch.object(overwrites, "may_be_same_record", wraps=overwrites.may_be_same_record)
    with counting as compare, sandbox.failing_workflow():
        for account in accounts:
            bank.balances[account] = 100
            bank.withdraw(account, 10)
            bank.balances[account] = 7
    assert len(kinds(sandbox)) == 20
    assert 0 < compare.call_count <= 20 * 19 // 2
