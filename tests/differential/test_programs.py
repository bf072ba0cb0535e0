"""Generated programs on the real SDKs, with and without amends. `make differential` runs more of them."""

import pytest
from tests.differential.check import check, report, shrink
from tests.differential.programs import CALLS, generate
from tests.differential.vendors.catalog import CONTRACTS, FAMILIES, RESIDUES, read_residue

pytestmark = pytest.mark.sampled

SEEDS = range(2 * len(CALLS))


def test_every_ready_made_contract_has_a_generator():
    assert {line.contract for call in CALLS for line in call} == set(CONTRACTS)


def test_every_residue_that_the_oracle_allows_is_declared():
    declared = " ".join(map(read_residue, CONTRACTS))
    assert [each.phrase for each in RESIDUES if each.phrase not in declared] == []


@pytest.mark.parametrize("family", FAMILIES)
def test_the_services_end_as_they_should(family, world):
    """Also check that the programs reach each contract, so that a broken generator cannot pass by doing nothing."""
    seeds = [seed for seed in SEEDS if CALLS[seed % len(CALLS)][0].family == family]
    reached = set()
    for seed in seeds:
        run, violations = check(world, generate(seed))
        if violations:
            pytest.fail(report(seed, *shrink(world, run, violations)), pytrace=False)
        for call in (each for each in run.calls if each.changes or (each.writes and each.error is None)):
            is_harmless = call.contract and CONTRACTS[call.contract]["effect"] == "read_only"
            reached.update([call.contract] if is_harmless else call.steps.values())
    assert {line.contract for call in CALLS for line in call if line.family == family} - reached == set()
