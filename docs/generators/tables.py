"""The generated tables inside written pages. A page asks for one with `<!-- table: NAME -->` and `<!-- end -->`."""

import re
from functools import partial

from docs.generators import attribute_tables
from docs.generators.markdown import code, table

from amends.console.decisions.runbook import RUNBOOK
from amends.integrations.catalog import aws, github, slack, stripe
from amends.tools.contracts import entries
from amends.tools.contracts.ready_made import ContractSet
from amends.tools.definition.options import CaptureOptions, ProbeOptions, UndoOptions
from amends.tools.overrides import from_data

MARKED = re.compile(r"(<!-- table: ([\w-]+) -->\n).*?(<!-- end -->)", re.DOTALL)
STATED_ONCE = re.compile(f"(, and )?{github._NOTIFICATIONS}|(?<=the payment and its refund) on .* any receipts")
"""What many undos of a vendor leave. The page says so above the table."""


def list_kinds() -> str:
    """The pages and alert rules of released versions link to these anchors, so they must stay in the runbook."""
    return "\n".join(f'- <a id="{kind}"></a>[`{kind}`](../reference/incidents.md#{kind})' for kind in RUNBOOK)


def list_contracts(contracts: ContractSet) -> str:
    """Return a row for each contract of a set, with a link to the vendor's documentation."""
    rows = [
        (
            f"[{code(name)}]({entry['docs']})",
            "not recorded" if entry["effect"] == "read_only" else entry["effect"],
            entry.get("settles_in", ""),
            STATED_ONCE.sub("", entry.get("residue") or entry.get("undo", {}).get("residue", "")),
        )
        for name, entry in contracts.tools.items()
    ]
    return table(("Contract", "Effect", "Wait after a lost response", "What remains after the undo"), rows)


def list_keys() -> str:
    """Return a table of the keys that the parsers accept."""
    places = {
        "Any entry": from_data._KEYS,
        "An entry, except in the override file": [key for key in entries._KEYS if key not in from_data._KEYS],
        "`undo` or `restore` in Python": ("python", *UndoOptions.__annotations__),
        "`probe` in Python": ("python", *ProbeOptions.__annotations__),
        "`capture` in Python": ("python", *CaptureOptions.__annotations__),
        "`verify` in Python": ("python", "guards"),
        "`preflight` in Python": ("python",),
    }
    for role, options in from_data._OPTIONS.items():
        places[f"`{role}` as a request"] = (*from_data._request_keys(role), *options)
    return table(("Place", "Keys"), ((place, ", ".join(map(code, keys))) for place, keys in places.items()))


TABLES = {"incident-kinds": list_kinds, "contract-keys": list_keys, "attributes": attribute_tables.list_tables} | {
    vendor.CONTRACTS.name: partial(list_contracts, vendor.CONTRACTS) for vendor in (aws, github, slack, stripe)
}


def fill(text: str) -> str:
    """Return a page with its tables up to date."""
    return MARKED.sub(lambda found: f"{found[1]}\n{TABLES[found[2]]()}\n\n{found[3]}", text)
