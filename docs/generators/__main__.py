"""Writes every generated file of the manual, without any server.

python -m docs.generators [--check] [PART OF A PATH ...]
"""

from __future__ import annotations

import argparse
import sys
from collections.abc import Callable, Mapping, Sequence
from functools import partial
from importlib import import_module
from pathlib import Path

from tests.compatibility.isolation import isolated, stop_collecting_garbage, without_kafka_clients
from tests.compatibility.modules import ROOT, source_modules

COMMAND = "python -m docs.generators"
FILES = {
    **{
        f"docs/reference/{name}.md": f"{name}_page:render"
        for name in ("api", "cli", "incidents", "metrics", "settings")
    },
    "docs/reference/states.md": "state_tables:page",
    "docs/reference/openapi.json": "openapi:render",
    "docs/reference/asyncapi.json": "asyncapi:render",
    "docs/internals/failure-cases.md": "failure_cases_page:render",
    "examples/node_producer/schemas.json": "asyncapi:render_node_schemas",
}


def _load(name: str) -> Callable[..., str]:
    module, _, function = name.partition(":")
    return getattr(import_module(f"docs.generators.{module}"), function)


def render(only: Sequence[str] = ()) -> dict[str, str]:
    """Return the text of each file by its path, or only of those whose path contains one of `only`."""
    with isolated():  # importing amends may read settings
        # The processor's exit codes are spread over its modules, and `without_kafka_clients` needs the clients.
        for module in source_modules():
            if module.startswith(("amends.processors.", "amends.kafka.")):
                import_module(module)
        renderers = {path: _load(name) for path, name in FILES.items()}
        for page in (ROOT / "docs").rglob("*.md"):
            if "<!-- table: " in (text := page.read_text("utf-8")):
                renderers[str(page.relative_to(ROOT))] = partial(_load("tables:fill"), text)
        with without_kafka_clients():
            return {path: each() for path, each in renderers.items() if not only or any(p in path for p in only)}


def check(files: Mapping[str, str], root: Path) -> str | None:
    """Return a message that names the missing or outdated files, or None if all are current."""
    stale = [
        name for name, text in files.items() if not (root / name).is_file() or (root / name).read_text("utf-8") != text
    ]
    return f"Out of date: {', '.join(stale)}. Run `{COMMAND}`." if stale else None


def main() -> None:
    parser = argparse.ArgumentParser(prog=COMMAND, description="Write the generated files of the manual.")
    parser.add_argument("--check", action="store_true", help="write nothing; exit with 1 if a file is out of date")
    parser.add_argument("only", nargs="*", help="only the files whose path contains one of these, such as `cli`")
    options = parser.parse_args()
    files = render(options.only)
    if not files:
        parser.error(f"no generated file matches {' or '.join(options.only)}")
    if options.check:
        sys.exit(check(files, ROOT))
    for name, text in files.items():
        if check({name: text}, ROOT):
            (ROOT / name).write_text(text, "utf-8", newline="\n")
            print(f"wrote {name}")


if __name__ == "__main__":
    stop_collecting_garbage()
    main()
