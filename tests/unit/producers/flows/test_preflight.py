"""Preflight checks: which ones run, what they receive, and what a rejection does."""

from __future__ import annotations

import asyncio
from collections.abc import Iterator, Mapping
from typing import Any

import pytest

from amends.producers import recorder, workflow
from amends.producers.execution import clock
from amends.producers.model.effects import Instant
from amends.producers.testing import MemoryLedger, memory_runtime
from amends.schemas.contract import Contract
from amends.tools import ContractError, compensable, irreversible, read_only
from amends.tools.errors import Rejected

MADE: list[Any] = []


@pytest.fixture
def ledger() -> Iterator[MemoryLedger]:
    MADE.clear()
    with memory_runtime() as memory:
        yield memory.ledger


@irreversible("bank.pay")
def pay(account: str, amount: int = 1) -> str:
    MADE.append((account, amount))
    return "paid"


@pay.preflight
def has_limit(amount: int) -> str | None:
    return f"{amount} is more than 100" if amount > 100 else None


@compensable("bank.note")
async def note(text: str) -> str:
    MADE.append(text)
    return "noted"


@note.preflight
async def is_polite(text: str) -> str | None:
    await asyncio.sleep(0)
    return "mind your language" if "!" in text else None


def test_a_failed_preflight_reaches_the_agent_and_nothing_is_written_or_called(ledger: MemoryLedger) -> None:
    with workflow("w"):
        with pytest.raises(Rejected, match="101 is more than 100") as refused:
            pay("ada", 101)
        assert (refused.value.which, refused.value.retry_safe) == ("pre-flight", False)
        assert (MADE, ledger.steps("w")) == ([], [])
        assert pay("ada") == "paid"
    assert MADE == [("ada", 1)]


def test_a_call_that_was_refused_may_be_made_once_the_check_says_yes(ledger: MemoryLedger) -> None:
    open_for_business = False

    def is_open(contract: Contract, arguments: Mapping[str, Any]) -> str | None:
        assert (contract.tool_name, arguments) == ("bank.pay", {"account": "ada", "amount": 5})
        return None if open_for_business else "closed until nine"

    with workflow("w", preflight=is_open):
        with pytest.raises(Rejected, match="closed until nine"):
            pay("ada", 5)
        open_for_business = True
        assert pay("ada", 5) == "paid"
    assert ledger.statuses("w")[1:3] == ["bank.pay STARTED", "bank.pay SUCCEEDED"]


async def test_in_a_task_plain_and_coroutine_checks_are_asked(ledger: MemoryLedger) -> None:
    async def is_short(contract: Contract, arguments: Mapping[str, Any]) -> str | None:
        await asyncio.sleep(0)
        return "too long" if len(arguments["text"]) > 9 else None

    async with workflow("w", preflight=is_short):
        for text, why in (("now!", "mind your language"), ("at your leisure", "too long")):
            with pytest.raises(Rejected, match=why):
                await note(text)
        assert await note("please") == "noted"
    async with workflow("v", preflight=lambda contract, arguments: "no"):
        with pytest.raises(Rejected, match="no"):
            await note("please")
    assert MADE == ["please"]


def test_the_check_of_a_process_is_asked_in_every_workflow_and_of_recorded_steps() -> None:
    with memory_runtime() as memory:
        memory.runtime.preflight = lambda contract, arguments: f"{contract.tool_name} is switched off"
        with workflow("w"):
            with pytest.raises(Rejected, match=r"bank\.pay is switched off"):
                pay("ada")
            with pytest.raises(Rejected, match=r"crm\.update is switched off"), recorder.step("crm.update", {}):
                raise AssertionError("the block is not run")
        assert memory.ledger.steps("w") == []


async def _too_late(contract: Contract, arguments: Mapping[str, Any]) -> str | None:
    return None


@pytest.mark.parametrize(
    ("check", "why"),
    [
        (lambda contract, arguments: 1 / 0, "ZeroDivisionError"),
        (lambda contract, arguments: False, "returned False"),
        (_too_late, "coroutine function"),
    ],
)
def test_a_check_that_can_not_answer_lets_nothing_through(ledger: MemoryLedger, check: Any, why: str) -> None:
    with workflow("w", preflight=check), pytest.raises(Rejected, match=why):
        pay("ada")
    assert (MADE, ledger.steps("w")) == ([], [])


def test_a_check_is_declared_once_on_a_tool_with_side_effects_and_uses_its_arguments() -> None:
    def call(item: str) -> None: ...

    with pytest.raises(ContractError, match="takes no preflight"):
        read_only("shop.look")(call).preflight(lambda item: None)
    with pytest.raises(ContractError, match="no argument 'thing'"):
        compensable("shop.buy")(call).preflight(lambda thing: None)
    with pytest.raises(ContractError, match="has its preflight at"):
        pay.preflight(lambda amount: None)

    async def slow(item: str) -> str | None: ...

    with pytest.raises(ContractError, match="its preflight cannot be awaited"):
        compensable("shop.buy")(call).preflight(slow)


def test_a_check_may_take_longer_than_half_a_lease(ledger: MemoryLedger, monkeypatch: pytest.MonkeyPatch) -> None:
    passed_ms = [1_000_000]
    monkeypatch.setattr(clock, "now", lambda: Instant(passed_ms[0], passed_ms[0]))

    def slow(_: Contract, __: Mapping[str, Any]) -> None:
        passed_ms[0] += 20_000

    with workflow("w", preflight=slow, lease="30s"):
        assert pay("ada") == "paid"
