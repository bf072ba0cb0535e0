"""Past a limit, amends refuses. It never repeats or undoes a call because of a count."""

from contextlib import suppress

import pytest
from tests.support.job_bank import Bank, DeclinedError, assert_statement, job, stumble

from amends.producers import workflow
from amends.producers.deduplication import call_counts
from amends.schemas.rules.savepoints import PARTIAL_ROLLBACKS_MAX, SAVEPOINTS_MAX
from amends.testing import Sandbox
from amends.tools import OutcomeUnknown, Rejected


@pytest.fixture
def sandbox():
    with Sandbox() as opened:
        yield opened


def test_a_retry_finds_a_charge_after_any_number_of_refusals(sandbox, monkeypatch):
    monkeypatch.setattr(call_counts, "UNRECORDED_TRIES_MAX", 0)
    bank = Bank()

    def poll():
        bank.declined.add("")
        for _ in range(300):
            with suppress(DeclinedError):
                bank.charge(7)
        bank.declined.clear()
        bank.charge(7)

    stumble(poll)
    with job():
        bank.charge(7)
    assert_statement(sandbox, bank, 7)


def skip_counts(monkeypatch, count):
    """Count a call as if that many tries of it had left no event."""
    count_id = call_counts._count_id
    monkeypatch.setattr(call_counts, "_count_id", lambda canonical, number: count_id(canonical, number + count))


@pytest.mark.parametrize("is_past_limit", [False, True])
def test_a_retry_finds_a_charge_after_unrecorded_tries_or_else_refuses(sandbox, monkeypatch, is_past_limit):
    bank = Bank()
    monkeypatch.setattr(call_counts, "UNRECORDED_TRIES_MAX", 1_000)
    with monkeypatch.context() as patch:
        skip_counts(patch, 2_000 if is_past_limit else 1_000)
        stumble(lambda: bank.charge(7))

    def insist():
        for _ in range(2):
            with pytest.raises(OutcomeUnknown, match="unrecorded tries"):
                bank.charge(7)

    stumble(insist if is_past_limit else lambda: bank.charge(7))
    sandbox.advance("5m")
    assert bank.statement == [7]


def test_a_rollback_to_a_savepoint_is_refused_past_the_limit(sandbox):
    bank = Bank()
    with workflow("flow") as opened:
        bank.charge(7)
        opened.savepoint("paid")
        for _ in range(PARTIAL_ROLLBACKS_MAX):
            opened.undo_to("paid")
        with pytest.raises(Rejected, match="which is the limit"):
            opened.undo_to("paid")
    assert_statement(sandbox, bank, 7)


def test_a_rollback_to_a_dropped_savepoint_is_refused(sandbox):
    bank = Bank()
    with workflow("flow") as opened:
        bank.charge(7)
        for number in range(SAVEPOINTS_MAX + 1):
            opened.savepoint(str(number))
        for kept in ("9", "1"):  # going back does not restore the dropped one
            with pytest.raises(Rejected, match="keeps only its last"):
                opened.undo_to("0")
            opened.undo_to(kept)
    assert_statement(sandbox, bank, 7)
