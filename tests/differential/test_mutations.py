"""The generated programs find the harm that a rollback does when one of its safeguards is switched off."""

import pytest
from tests.differential.check import check, report, shrink
from tests.differential.oracle import LAST_COPY_LOST, WORK_HARMED
from tests.differential.programs import generate

from amends.integrations.catalog.stripe import billing
from amends.integrations.outgoing import exchange
from amends.processors.aggregate.safeguards import index

pytestmark = pytest.mark.exhaustive


def forget_that_calls_destroy_data(monkeypatch):
    monkeypatch.setattr(index, "destroys_data", lambda *_: False)


def take_a_replay_for_a_creation(monkeypatch):
    monkeypatch.setattr(exchange, "is_replay", lambda *_: False)


def ignore_what_others_have_built(monkeypatch):
    monkeypatch.setattr(billing, "first_use", lambda _: None)


def is_candidate(program, family, wanted):
    """Select the programs that are likely to show a fault, to save time."""
    return program.fails and program.families == [family] and wanted(program)


def moves(program):
    return any(each.is_agent and each.lines[0].template.startswith("data = ") for each in program.body)


def shares_a_key(program):
    keyed = {each.seed for each in program.before if each.has_key and each.uses_amends}
    return any(each.seed in keyed and "'confirm': True}" in each.lines[0].template for each in program.body)


def creates_a_customer(program):
    is_used = any(not each.lines[0].contract for each in program.after)
    return is_used and program.body[0].lines[0].contract == "stripe.customers.create"


@pytest.mark.parametrize(
    ("mutation", "family", "wanted", "rule", "texts"),
    [
        (forget_that_calls_destroy_data, "s3", moves, LAST_COPY_LOST, ["Bucket='plain'", "is stored nowhere"]),
        (
            take_a_replay_for_a_creation,
            "payments",
            shares_a_key,
            WORK_HARMED,
            ["'cart-", "in a workflow that succeeds"],
        ),
        (ignore_what_others_have_built, "billing", creates_a_customer, WORK_HARMED, ["built on it"]),
    ],
    ids=["last copy", "replay", "built on"],
)
def test_a_missing_safeguard_is_found_and_shrunk(world, monkeypatch, mutation, family, wanted, rule, texts):
    mutation(monkeypatch)
    for seed in (seed for seed in range(20_000) if is_candidate(generate(seed), family, wanted)):
        run, violations = check(world, generate(seed))
        if violations := [each for each in violations if each.rule == rule]:
            break
    else:
        pytest.fail("no program found the fault")
    run, violations = shrink(world, run, violations)
    text = report(seed, run, violations)
    assert len(run.program.actions) <= 2, text
    assert [each for each in texts if each not in text] == [], text

    monkeypatch.undo()
    assert check(world, run.program)[1] == []
