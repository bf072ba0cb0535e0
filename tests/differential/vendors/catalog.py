"""All vendors, their families of calls and their residues."""

from tests.differential.vendors import aws, aws_calls, github, slack, stripe

from amends.tools.contracts.ready_made import SDKS, ready_made_among

VENDORS = {each.name: each for each in (stripe.Stripe, github.GitHub, slack.Slack, aws.Aws)}
FAMILIES = {
    each.name: each
    for each in (
        *(stripe.PAYMENTS, stripe.BILLING, github.ISSUES, github.BRANCHES, slack.MESSAGES),
        *(aws_calls.S3, aws_calls.DYNAMODB, aws_calls.EC2),
    )
}
RESIDUES = (*stripe.RESIDUES, *github.RESIDUES)
# tests/postgres/test_undo_property.py generates the programs for PostgreSQL.
_SETS = ready_made_among(name for name in SDKS if name != "postgres")
CONTRACTS = {name: entry for each in _SETS for name, entry in each.tools.items()}


def read_residue(contract):
    """Return the residue that a contract declares, or ""."""
    entry = CONTRACTS[contract]
    return entry.get("residue") or entry.get("undo", {}).get("residue") or ""
