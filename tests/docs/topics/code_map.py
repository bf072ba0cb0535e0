"""The packages and their parts, in the order of the import layers in pyproject.toml."""

from __future__ import annotations

import tomllib

from tests.compatibility.modules import ROOT
from tests.docs.markdown import code, escaped, page, paragraph, table
from tests.docs.topics import read_docstring

INTRODUCTION = """
Within each table, a module may import only those in lower layers. [The architecture](../internals/architecture.md)
explains the layout and what makes a module pure.
"""


def layer_table(layers: list[str], pure: list[str], prefix: str = "") -> str:
    rows = []
    for index, layer in enumerate(layers):
        for name in layer.split(" | "):
            is_pure = any(f"{prefix}{name}.".startswith(f"{module}.") for module in pure)
            summary = read_docstring(prefix + name).split("\n\n")[0]
            rows.append((str(len(layers) - index), code(name), "yes" if is_pure else "", escaped(summary)))
    return table(("Layer", "Module", "Pure", "Purpose"), rows)


def render() -> str:
    contracts = tomllib.loads((ROOT / "pyproject.toml").read_text("utf-8"))["tool"]["importlinter"]["contracts"]
    pure = next(contract["source_modules"] for contract in contracts if contract.get("id") == "pure")
    layers = {each.get("containers", [""])[0]: each["layers"] for each in contracts if each["type"] == "layers"}
    blocks = [paragraph(INTRODUCTION), "## Packages", layer_table(layers.pop(""), pure)]
    for package in sorted(layers):
        blocks += [f"## {code(package)}", layer_table(layers[package], pure, f"{package}.")]
    return page("Code map", blocks)
