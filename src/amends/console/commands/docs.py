"""`amends docs`: prints the manual, which the wheel carries because no site is hosted."""

from __future__ import annotations

import re
from pathlib import Path
from typing import Annotated

import typer

from amends.console.cli.exit_codes import NOT_FOUND, Stop
from amends.console.cli.output import show_table
from amends.console.decisions.runbook import RUNBOOK

app = typer.Typer()

_ROOT = Path(__file__).parents[3]  # site-packages, or src in a checkout
MANUAL = _ROOT.parent / "docs" if _ROOT.name == "src" else _ROOT / "amends_manual"
_HEADING = re.compile(r"^```.*?^```|^(#+) ([^\n]+)", re.MULTILINE | re.DOTALL)


@app.command("docs")
def docs(
    page: Annotated[
        str | None, typer.Argument(help="A page, or one of its sections, such as operations/runbook#dead-letters.")
    ] = None,
) -> None:
    """Print a page of the manual, or list its pages.

    The pages are Markdown. A path from a message or an alert, such as docs/operations/alerts.md, works too.
    """
    pages = {path.relative_to(MANUAL).as_posix().removesuffix(".md"): path for path in sorted(MANUAL.rglob("*.md"))}
    pages.setdefault("changelog", MANUAL.parent / "CHANGELOG.md")  # a checkout keeps it outside the manual
    if page is None:
        rows = ((name, path.read_text("utf-8").partition("\n")[0].lstrip("# ")) for name, path in pages.items())
        show_table(["page", "title"], rows, none="no pages")
        typer.echo(f"\nStart with `amends docs tutorial`. The files are in {MANUAL}.")
        return
    name, _, anchor = page.removeprefix("docs/").partition("#")
    name = name.removesuffix(".md").lstrip("./").replace("CHANGELOG", "changelog")
    if (
        "/" not in page
        and name not in pages
        and len(found := [each for each in pages if each.endswith(f"/{name}")]) == 1
    ):
        (name,) = found
    if name == "operations/runbook" and anchor in RUNBOOK:  # the runbook only links to these sections
        name = "reference/incidents"
    if name not in pages:
        raise Stop(f"the manual has no page {name!r}. `amends docs` lists its pages", NOT_FOUND)
    typer.echo(_find_section(pages[name].read_text("utf-8"), anchor).rstrip())


def _find_section(text: str, anchor: str) -> str:
    """Return the section that has this anchor, or else the whole text."""
    headings = [found for found in _HEADING.finditer(text) if found[1]]
    for number, heading in enumerate(headings, 1):
        if re.sub(r"[^\w -]", "", heading[2].lower()).replace(" ", "-") == anchor:
            end = next((later.start() for later in headings[number:] if len(later[1]) <= len(heading[1])), None)
            return text[heading.start() : end]
    return text
