"""The reference page on the contracts for Stripe, GitHub and Slack."""

from __future__ import annotations

from tests.docs.markdown import code, page, table
from tests.docs.topics import sections

from amends.integrations.catalog import github, slack, stripe
from amends.tools.contracts.ready_made import ContractSet

STRIPE = {
    "Payments": "amends.integrations.catalog.stripe.payments",
    "Customers and subscriptions": "amends.integrations.catalog.stripe.billing",
    "Updates at Stripe": "amends.integrations.catalog.stripe.updates",
    "Keys and lost responses": "amends.integrations.catalog.stripe.attribution",
    "When a probe trusts an empty search": "amends.integrations.catalog.stripe.accounts",
}
GITHUB = {
    "Calls that are not recorded": "amends.integrations.catalog.github",
    "Issues, pull requests and comments": "amends.integrations.catalog.github.handlers",
    "Updates at GitHub": "amends.integrations.catalog.github.fields",
    "Branches and tags": "amends.integrations.catalog.github.references",
    "Objects edited in the second of their creation": "amends.integrations.catalog.github.rewrites",
}
SLACK = {
    "Messages": "amends.integrations.catalog.slack.handlers",
}
SHARED = {
    "Updates": "amends.integrations.catalog.edits",
    "Lost responses at GitHub and Slack": "amends.integrations.catalog.creations",
    "Names and checks": "amends.integrations.catalog",
}


def contract_table(contracts: ContractSet) -> str:
    """Return a row for each contract of a set, with a link to the vendor's documentation."""
    rows = [
        (
            f"[{code(name)}]({entry['docs']})",
            "not recorded" if entry["effect"] == "read_only" else entry["effect"],
            entry.get("settles_in", ""),
            entry.get("residue") or entry.get("undo", {}).get("residue", ""),
        )
        for name, entry in contracts.tools.items()
    ]
    return table(("Contract", "Effect", "Wait after a lost response", "What remains after the undo"), rows)


def render() -> str:
    blocks = ["Start with [the guide](../guide/ready-made-contracts.md). [AWS](aws.md) has its own page."]
    for title, vendor, rules in (("Stripe", stripe, STRIPE), ("GitHub", github, GITHUB), ("Slack", slack, SLACK)):
        blocks += [f"## {title}", contract_table(vendor.CONTRACTS), *sections(rules, level=3)]
    return page("Ready-made contracts reference", [*blocks, *sections(SHARED)])
