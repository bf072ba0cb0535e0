"""Properties of probing: how often an inconclusive service is asked, and with what backoff."""

from __future__ import annotations

from dataclasses import replace

from hypothesis import given, settings
from hypothesis import strategies as st
from tests.support.partition_ledger import Ledger, contract_of

from amends.schemas.contract import ProbeTerms
from amends.schemas.facts import Decision, StepStatus, WorkflowStatus

POLL_MS = 250
"""How often the state machine is polled, and therefore how late a probe may be."""


def until_asked_again_ms(ledger: Ledger, at_most_ms: int) -> int:
    answered_at_ms, asked = ledger.now_ms, len(ledger.probes())
    ledger.wait(at_most_ms, step_ms=POLL_MS, until=lambda: len(ledger.probes()) > asked)
    return ledger.now_ms - answered_at_ms


@settings(max_examples=20, deadline=None)
@given(backoff_ms=st.integers(100, 5_000), cap_ms=st.integers(100, 15_000), attempts_max=st.integers(1, 6))
def test_each_probe_waits_twice_as_long_as_the_one_before_up_to_its_cap(
    backoff_ms: int, cap_ms: int, attempts_max: int
) -> None:
    probe = ProbeTerms("label", attempts_max=attempts_max, backoff_ms=backoff_ms, backoff_cap_ms=cap_ms)
    ledger = Ledger()
    ledger.start()
    ledger.started("label", replace(contract_of("label", probe=True), probe=probe))
    ledger.ended("label", StepStatus.UNKNOWN)
    ledger.report(WorkflowStatus.FAILED)
    ledger.wait(2_000, step_ms=POLL_MS)
    pauses_ms = []
    for number in range(attempts_max):
        assert {command.number for command in ledger.probes()} == set(range(number + 1))
        ledger.resolve("label", Decision.UNKNOWN, "p1", probe_number=number)
        pauses_ms.append(until_asked_again_ms(ledger, 2 * cap_ms))
    for number, pause_ms in enumerate(pauses_ms[:-1]):
        due_ms = min(cap_ms, backoff_ms * 2**number)
        assert due_ms <= pause_ms <= due_ms + POLL_MS
    assert ledger.incidents() == {"unknown": "OPEN"}, "probing must end in an incident"
