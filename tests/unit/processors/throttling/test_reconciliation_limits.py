"""When an outage leaves many calls unknown, probes and re-sends do not all hit the service at once."""

from __future__ import annotations

from dataclasses import replace
from typing import Any

import pytest
from tests.support.partition_ledger import Ledger, contract_of
from tests.unit.processors.throttling.rollback_builders import ledger_of, start_rollback

from amends.schemas.contract import Contract, Idempotency
from amends.schemas.facts import Decision, Party, StepStatus, WorkflowStatus

PROBED, RESENT = contract_of("pay", probe=True), contract_of("pay", call=Idempotency.KEY)
BOTH = pytest.mark.parametrize("contract", [PROBED, RESENT], ids=["probed", "sent again"])
NAMES = [f"w{number}" for number in range(20)]


def behind_an_outage(contract: Contract, **options: int) -> Ledger:
    ledger = ledger_of(**options)
    for name in NAMES:
        fails_with_unknown(ledger, name, contract)
    ledger.wait(20_000, until=lambda: bool(asked(ledger)))
    ledger.workflow_id = "w0"
    return ledger


def asked(ledger: Ledger) -> list[str]:
    return list(dict.fromkeys(command.step_id for command in ledger.probes() or ledger.resends()))


@BOTH
@pytest.mark.parametrize("bound", ["tool_undos_max", "lane_undos_max"])
def test_probes_and_resends_stay_within_the_slots_however_often_they_are_repeated(
    contract: Contract, bound: str
) -> None:
    ledger = behind_an_outage(contract, **{bound: 2})
    ledger.wait(30_000)
    ledger.crash()
    ledger.wait(30_000)
    assert asked(ledger) == NAMES[:2]


@BOTH
@pytest.mark.parametrize("bound", ["tool_undos_per_minute", "lane_undos_per_minute"])
def test_all_unknown_calls_are_reconciled_at_the_configured_rate(contract: Contract, bound: str) -> None:
    ledger = behind_an_outage(contract, **{bound: 60})
    for count in range(1, len(NAMES) + 1):
        assert asked(ledger) == NAMES[:count]
        ledger.wait(1_000)


def test_an_inconclusive_probe_is_requeued_after_all_waiting_ones() -> None:
    ledger = behind_an_outage(PROBED, tool_undos_max=1)
    for name in NAMES:
        assert ledger.probes()[-1].step_id == name
        ledger.workflow_id = name
        ledger.resolve(name, Decision.UNKNOWN, "p1", probe_number=0)
        ledger.wait(1_000)
    assert ledger.probes()[-1].step_id == "w0"


def test_a_resent_call_holds_its_slot_until_it_ends() -> None:
    ledger = behind_an_outage(RESENT, tool_undos_max=1)
    ledger.started("w0", RESENT, attempt="c1", writer=Party.COMPENSATOR, lease_ms=60_000)
    ledger.wait(20_000)
    assert asked(ledger) == NAMES[:1]
    ledger.ended("w0", StepStatus.SUCCEEDED, attempt="c1", writer=Party.COMPENSATOR)
    assert asked(ledger) == NAMES[:2]


@BOTH
def test_a_lost_command_that_is_no_longer_needed_holds_no_slot(contract: Contract) -> None:
    ledger = behind_an_outage(contract, tool_undos_max=1)
    ledger.resolve("w0", Decision.ABSENT, "p1")
    ledger.wait(ledger.config.command_repeat_ms)
    assert asked(ledger) == NAMES[:2]


def test_undos_do_not_wait_for_probe_slots() -> None:
    ledger = behind_an_outage(PROBED, tool_undos_max=1, lane_undos_max=1)
    start_rollback(ledger, "sure", PROBED)
    assert ledger.commanded() == [[("sure.pay", 0, 0)]]


def bounded(tool: str, **bounds: Any) -> Contract:
    """Of a tool that is probed again at once, and for long."""
    made = contract_of(tool, probe=True)
    assert made.undo is not None
    assert made.probe is not None
    probe = replace(made.probe, attempts_max=100, backoff_ms=100, backoff_cap_ms=100)
    return replace(made, undo=replace(made.undo, **bounds), probe=probe)


def fails_with_unknown(ledger: Ledger, name: str, *contracts: Contract) -> None:
    ledger.workflow_id = name
    ledger.start()
    for number, contract in enumerate(contracts):
        step = f"{name}{number or ''}"
        ledger.started(step, contract)
        ledger.ended(step, StepStatus.UNKNOWN)
    ledger.report(WorkflowStatus.FAILED)


def test_two_versions_of_a_tool_with_other_bounds_both_go_on() -> None:
    ledger = ledger_of()
    fails_with_unknown(ledger, "a", bounded("pay", undos_per_minute=60), bounded("pay", undos_per_minute=120))
    ledger.wait(10_000)
    assert sorted(asked(ledger)) == ["a", "a1"]


def test_a_polling_probe_starves_neither_its_own_workflow_nor_another() -> None:
    ledger, full, slow = ledger_of(), bounded("book", undos_max=1), bounded("pay", undos_per_minute=60)
    fails_with_unknown(ledger, "a", full, full, slow, slow)
    fails_with_unknown(ledger, "b", slow)
    for _ in range(15):
        seen = len(ledger.probes())
        ledger.wait(1_000)
        for probe in (each for each in ledger.probes()[seen:] if each.tool_name == "pay"):
            ledger.workflow_id = probe.workflow_id
            ledger.resolve(probe.step_id, Decision.UNKNOWN, "p1", probe_number=probe.number)
    assert sorted(asked(ledger)) == ["a", "a2", "a3", "b"]
