"""Reads the documentation that Python does not keep at run time: attribute docstrings and trailing comments."""

from __future__ import annotations

import ast
import functools
import inspect
import io
import sys
import tokenize
from collections.abc import Iterator
from dataclasses import dataclass
from pathlib import Path

from docs.generators.markdown import documented_attributes


@dataclass(frozen=True)
class Assignment:
    """An assignment in a module or a class body, as it is written."""

    annotation: str
    value: str
    description: str


def docstring(cls: type) -> str:
    """Return a class's own docstring, but not the signature that dataclasses and named tuples put in its place."""
    text = vars(cls).get("__doc__") or ""
    return "" if text.startswith(f"{cls.__name__}(") else text


def class_assignments(cls: type) -> dict[str, Assignment]:
    """Return the fields or enum members of a class. An entry under `Attributes:` also counts as a description."""
    found: dict[str, Assignment] = {}
    for base in reversed(cls.__mro__):
        if base.__module__.startswith("amends."):
            tree, comments = _parse(base.__module__)
            listed = documented_attributes(docstring(base))
            for node in tree.body:
                if isinstance(node, ast.ClassDef) and node.name == base.__name__:
                    found.update(_assignments(node.body, comments, listed))
    return found


def module_assignment(name: str, value: object) -> Assignment | None:
    """Find the statement that defines a constant or a type alias, in whichever amends module it is."""
    for path, module in sorted(sys.modules.copy().items()):
        if path.startswith("amends.") and vars(module).get(name) is value:
            tree, comments = _parse(path)
            if found := dict(_assignments(tree.body, comments, {})).get(name):
                return found
    return None


@functools.cache
def _parse(module: str) -> tuple[ast.Module, dict[int, str]]:
    """Return a module's syntax tree and its comments by line, without those that are meant for tools."""
    text = Path(sys.modules[module].__file__ or "").read_text("utf-8")
    comments = {
        token.start[0]: token.string.removeprefix("#").strip()
        for token in tokenize.generate_tokens(io.StringIO(text).readline)
        if token.type == tokenize.COMMENT and not token.string.startswith(("# noqa", "# type:", "# pyright:"))
    }
    return ast.parse(text), comments


def _assignments(
    body: list[ast.stmt], comments: dict[int, str], listed: dict[str, str]
) -> Iterator[tuple[str, Assignment]]:
    for node, following in zip(body, [*body[1:], None], strict=True):
        match node:
            case ast.AnnAssign(target=ast.Name(id=name), value=value):
                annotation = ast.unparse(node.annotation)
            case ast.Assign(targets=[ast.Name(id=name)], value=value):
                annotation = ""
            case _:
                continue
        match following:
            case ast.Expr(value=ast.Constant(value=str(text))):
                description = inspect.cleandoc(text)
            case _:
                description = listed.get(name) or " ".join(
                    comments[line] for line in range(node.lineno, (node.end_lineno or 0) + 1) if line in comments
                )
        yield name, Assignment(annotation, ast.unparse(value) if value else "", description)
