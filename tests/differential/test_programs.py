"""Generated programs on the real SDKs, with and without amends. `make differential` runs more of them."""

import pytest
from tests.differential.check import check, report, shrink
from tests.differential.programs import CALLS, generate
from tests.differential.vendors.catalog import CONTRACTS, FAMILIES, RESIDUES, read_residue

FIRST_ROUND, SECOND_ROUND = range(len(CALLS)), range(len(CALLS), 2 * len(CALLS))
"""The seeds of a round feature each call once."""


def seeds_of(family, seeds):
    return [seed for seed in seeds if CALLS[seed % len(CALLS)][0].family == family]


def check_seed(world, seed):
    """Fail if a seed's program breaks a rule, and return the contracts that it reached."""
    run, violations = check(world, generate(seed))
    if violations:
        pytest.fail(report(seed, *shrink(world, run, violations)), pytrace=False)
    reached = set()
    for call in (each for each in run.calls if each.changes or (each.writes and each.error is None)):
        is_harmless = call.contract and CONTRACTS[call.contract]["effect"] == "read_only"
        reached.update([call.contract] if is_harmless else call.steps.values())
    return reached


def test_every_ready_made_contract_has_a_generator():
    assert {line.contract for call in CALLS for line in call} == set(CONTRACTS)


def test_every_residue_that_the_oracle_allows_is_declared():
    declared = " ".join(map(read_residue, CONTRACTS))
    assert [each.phrase for each in RESIDUES if each.phrase not in declared] == []


@pytest.mark.parametrize("family", FAMILIES)
def test_the_services_end_as_they_should(family, world):
    """Also check that the programs reach each contract, so that a broken generator cannot pass by doing nothing."""
    unreached = {line.contract for call in CALLS for line in call if line.family == family}
    for seed in seeds_of(family, FIRST_ROUND):
        unreached -= check_seed(world, seed)
    for seed in seeds_of(family, SECOND_ROUND):
        if any(line.contract in unreached for action in generate(seed).actions for line in action.lines):
            unreached -= check_seed(world, seed)
    assert unreached == set()


@pytest.mark.exhaustive
@pytest.mark.parametrize("family", FAMILIES)
def test_the_services_end_as_they_should_after_further_programs(family, world):
    for seed in seeds_of(family, SECOND_ROUND):
        check_seed(world, seed)
