"""Generates `docs/reference/settings.md`."""

from __future__ import annotations

import enum
import json
import types
import typing
from collections.abc import Iterator
from decimal import Decimal
from pathlib import Path
from typing import Annotated, Any, Literal

from docs.generators import everyday
from docs.generators.markdown import bullets, code, escaped, from_docstring, link, page, paragraph, table
from docs.generators.source import class_assignments, docstring
from pydantic import BaseModel, SecretStr
from tests.compatibility.settings import Setting, settings_by_section

TYPE_NAMES = {str: "string", int: "integer", float: "number", bool: "boolean", Path: "path", SecretStr: "secret"}
TYPE_NAMES[Decimal] = "number"
BOUNDS = {"ge": "at least", "gt": "above", "le": "at most", "lt": "below"}


def render() -> str:
    return page("Settings", _blocks())


def _blocks() -> Iterator[str]:
    sections = settings_by_section()
    by_name = {f"{section}.{each.name}": each for section, settings in sections.items() for each in settings}
    yield "These are the settings to know first. Most others can keep their defaults."
    yield everyday.overview(["To", "Set"], everyday.SETTINGS, by_name, lambda name: _link(name, by_name[name]))
    yield "Each component takes a setting from the first of these sources that has it:"
    yield "\n".join(
        [
            "1. An explicit argument, such as a command-line option.",
            "2. The environment variable `AMENDS_<SECTION>__<NAME>`.",
            "3. The key `name` in the table `[section]` of the TOML file that `AMENDS_CONFIG_FILE` names.",
            "4. The default on this page.",
        ]
    )
    yield "These rules apply to all sections:"
    yield bullets(
        [
            "An unknown or misplaced name is an error. `amends config show` prints the settings and their sources.",
            "In an environment variable, write a list with commas or as JSON.",
            "`mode` may also stand above the file's first table. In each source, a section's own `mode` comes first.",
            "An empty variable counts as not set, except for `redis_url` and a connection's `scheme`.",
            "Settings whose names end in `_ms` take milliseconds, or a duration such as `30s` or `1h30m`.",
            "Files are UTF-8, or UTF-16 with a byte order mark. Certificate and key files for TLS must be UTF-8.",
            "Where a `_FILE` variable is listed, it names a file that contains the secret.",
        ]
    )
    ordered: dict[str, list[Setting]] = {}
    for name in everyday.first(everyday.names(everyday.SETTINGS), by_name):
        ordered.setdefault(name.partition(".")[0], []).append(by_name[name])
    yield paragraph(f"Sections: {', '.join(link(code(section), section) for section in ordered)}.")
    for section, settings in ordered.items():
        yield f"## {code(section)}"
        yield from from_docstring(docstring(sections[section][0].model), without="Attributes:")
        yield table(["Setting", "Environment variable", "Type", "Default", "Description"], map(_row, settings))


def _link(name: str, setting: Setting) -> str:
    """Link to a setting's section, under its shortest variable."""
    return link(code(min(setting.variables, key=len, default=name)), name.partition(".")[0])


def _row(setting: Setting) -> list[str]:
    written = class_assignments(setting.model)[setting.name.rpartition(".")[2]]
    bounds = [
        f"{words} {getattr(constraint, bound):,}"
        for bound, words in BOUNDS.items()
        # A later constraint overrides an earlier one.
        for constraint in [each for each in setting.field.metadata if hasattr(each, bound)][-1:]
    ]
    return [
        code(setting.name),
        ", ".join(map(code, setting.variables)),
        ", ".join([_type(setting.field.annotation), *bounds]),
        "required" if setting.field.is_required() else _default(setting.default),
        escaped(setting.field.description or written.description),
    ]


def _type(annotation: Any) -> str:
    origin, parameters = typing.get_origin(annotation), typing.get_args(annotation)
    if origin is Annotated:
        return _type(parameters[0])
    if origin is Literal:
        *first, last = map(code, parameters)
        return f"{', '.join(first)} or {last}" if first else last
    if origin in (types.UnionType, typing.Union):
        return " or ".join(_type(each) for each in parameters if each is not types.NoneType)
    if origin in (tuple, list):
        return f"list of {_type(parameters[0])}s"
    if origin is dict:
        kind, of, inner = _type(parameters[1]).partition(" of ")
        return f"table of {kind}s{of}{inner}"
    if issubclass(annotation, enum.Enum):
        return _type(Literal[tuple(member.value for member in annotation)])
    return "table" if issubclass(annotation, BaseModel) else TYPE_NAMES[annotation]


def _default(value: object) -> str:
    if value is None:
        return "not set"
    if value in ("", (), {}):
        return "empty"
    if isinstance(value, tuple):
        return code(",".join(value))
    return code(value if isinstance(value, str) else json.dumps(value))
