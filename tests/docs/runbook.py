"""Writes the runbook's heading for each kind of incident, which links to its section in the reference.

The pages and alert rules of released versions link to these headings, so they must stay in the runbook.
"""

import re
from pathlib import Path

from amends.console.decisions.runbook import MANUAL_PAGE, RUNBOOK

PAGE = Path(__file__).parents[2] / MANUAL_PAGE
_GENERATED = re.compile(r"(<!-- Generated from .*? -->\n).*?(<!-- End of the generated sections)", re.DOTALL)


def render() -> str:
    """Return the page with up-to-date sections."""
    sections = "".join(
        f"\n### `{kind}`\n\n[{section.title}.](../reference/incidents.md#{kind})\n" for kind, section in RUNBOOK.items()
    )
    page, count = _GENERATED.subn(lambda found: f"{found[1]}{sections}\n{found[2]}", PAGE.read_text())
    assert count == 1, f"{PAGE} has lost its markers"
    return page


if __name__ == "__main__":
    PAGE.write_text(render())
