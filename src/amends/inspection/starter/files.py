"""Fill in the starter's templates."""

from __future__ import annotations

import json
import sys
from importlib import resources
from string import Template

from amends.inspection.discover.files import render
from amends.inspection.starter.project import CONTRACTS, Project, SampleCall

SETTINGS = "amends.env"

_TEMPLATES = (
    CONTRACTS,
    "test_undos.py",
    SETTINGS,
    "compose.amends.yaml",
    "Dockerfile.amends",
    "Dockerfile.amends.dockerignore",
)
_INSTALL = {
    "requirements.txt": (
        "# amends is left out, because its line may name a path that exists only on your machine.\n"
        "RUN sed -i -E '/^amends([^A-Za-z0-9._-]|$)/d' requirements.txt && pip install -r requirements.txt"
    ),
    "pyproject.toml": "# TODO: Change this if pip cannot install your project inside the image.\nRUN pip install .",
    "": "# TODO: Install the packages that your tools import, as in: RUN pip install stripe",
}


def render_files(project: Project) -> dict[str, str]:
    """Return the text of each file by its name."""
    values = {
        "sources": _literal(project.sources),
        "command": _literal(["serve", *project.sources]),
        "lanes": ",".join(project.lanes),
        "calls": "".join(map(_render_call, project.calls)),
        "python": f"{sys.version_info.major}.{sys.version_info.minor}",
        "ignored": "".join(f"{line}\n" for line in project.ignored),
        "install": _INSTALL[project.dependency_file],
    }
    folder = resources.files(__package__) / "templates"
    filled = {name: Template((folder / f"{name}.in").read_text("utf-8")).substitute(values) for name in _TEMPLATES}
    return {"proposals.yaml": render(project.findings), **filled}


def _render_call(call: SampleCall) -> str:
    arguments = ", ".join(f"{_literal(name)}: ..." for name in call.parameters)
    return f"    {_literal(call.tool)}: ({_literal(call.reference) if call.reference else '...'}, {{{arguments}}}),\n"


def _literal(value: object) -> str:
    """Return a string or a list of strings in a form that Python, YAML and a Dockerfile all read."""
    return json.dumps(value, ensure_ascii=False)
