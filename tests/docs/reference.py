"""Generates the reference pages in `docs/reference/` from the code, without any server.

    python -m tests.docs.reference            # write the pages
    python -m tests.docs.reference --check    # exit with 1 if a page is out of date

The facts come from the collectors in `tests/compatibility/`. `states.md` has its own generator.
"""

from __future__ import annotations

import argparse
import sys
from collections.abc import Mapping, Sequence
from importlib import import_module
from pathlib import Path

from tests.compatibility.isolation import isolated, stop_collecting_garbage, without_kafka_clients
from tests.compatibility.modules import ROOT, source_modules

COMMAND = "python -m tests.docs.reference"
PAGES = ROOT / "docs" / "reference"


def render(only: Sequence[str] = ()) -> dict[str, str]:
    """Return the text of each page, or of `only` some, by its file name."""
    modules = {name: f"tests.docs.{name}_page" for name in ("api", "cli", "settings", "metrics")}
    for path in sorted(Path(__file__).parent.glob("topics/[a-z]*.py")):
        modules[path.stem.replace("_", "-")] = f"tests.docs.topics.{path.stem}"
    with isolated():
        # The processor's exit codes are spread over its modules, and `without_kafka_clients` needs the clients.
        for module in source_modules():
            if module.startswith(("amends.processors.", "amends.kafka.")):
                import_module(module)
        # Imported here because importing amends may read settings, which `isolated` hides.
        generators = {name: import_module(modules[name]) for name in only or modules}
        with without_kafka_clients():
            return {f"{name}.md": generator.render() for name, generator in generators.items()}


def check(pages: Mapping[str, str], directory: Path) -> str | None:
    """Return a message that names the missing or outdated pages, or None if all are current."""
    stale = [
        name
        for name, text in pages.items()
        if not (directory / name).is_file() or (directory / name).read_text("utf-8") != text
    ]
    return f"Out of date in docs/reference/: {', '.join(stale)}. Run `{COMMAND}`." if stale else None


def main() -> None:
    parser = argparse.ArgumentParser(prog=COMMAND, description="Generate the reference pages.")
    parser.add_argument("--check", action="store_true", help="write nothing; exit with 1 if a page is out of date")
    parser.add_argument("pages", nargs="*", help="only these pages, such as `api`")
    options = parser.parse_args()
    if options.check:
        sys.exit(check(render(options.pages), PAGES))
    PAGES.mkdir(exist_ok=True)
    for name, text in render(options.pages).items():
        (PAGES / name).write_text(text, "utf-8", newline="\n")
        print(f"wrote docs/reference/{name}")


if __name__ == "__main__":
    stop_collecting_garbage()
    main()
