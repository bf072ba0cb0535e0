"""Divide a source's tools into requests of a bounded size for an LLM. No I/O."""

from __future__ import annotations

import json
from collections.abc import Sequence
from dataclasses import dataclass, field
from typing import Any

from amends.inspection.discover import names
from amends.inspection.discover.model import FoundTool, HttpOperation

BATCH_CHARACTERS_MAX = 24_000
"""About 7,000 tokens, which leaves room for the answer in a small model's context."""
BATCH_TOOLS_MAX = 40
TOOL_CHARACTERS_MAX = 3_000
DESCRIPTION_CHARACTERS_MAX = 500
UNDOS_MAX = 3

_DETAIL = ((3, 200), (2, 60), (1, 60), (1, 20), (0, 0))  # a schema's depth, and its fields on each level


@dataclass(slots=True)
class Batch:
    """One request. It asks about the tools in `asked`; `listed` also describes their likely undos."""

    asked: set[str] = field(default_factory=set)
    listed: dict[str, dict[str, Any]] = field(default_factory=dict)


def build_batches(tools: Sequence[FoundTool]) -> list[Batch]:
    """Return batches that ask about each tool once. Tools for the same object are neighbours."""
    described = {tool.name: _describe(tool) for tool in tools}
    sizes = {name: len(json.dumps(each)) + len(", ") for name, each in described.items()}
    batches = [Batch()]
    for tool in sorted(tools, key=_topic):
        needed = [tool.name, *names.likely_undos(tool, tools)[:UNDOS_MAX]]
        together = {*batches[-1].listed, *needed}
        is_full = (
            len(batches[-1].asked) >= BATCH_TOOLS_MAX or sum(map(sizes.__getitem__, together)) > BATCH_CHARACTERS_MAX
        )
        if is_full and batches[-1].asked:
            batches.append(Batch())
        batches[-1].asked.add(tool.name)
        batches[-1].listed |= {name: described[name] for name in needed}
    return batches


def _topic(tool: FoundTool) -> list[str]:
    if isinstance(tool.target, HttpOperation):
        return names.path_shape(tool.target.path).split("/")
    return sorted(names.verb_and_nouns(tool.name)[1])


def _describe(tool: FoundTool) -> dict[str, Any]:
    """Return what the LLM is told about a tool, with as much of its schemas as fits."""
    request = f"{tool.target.method} {tool.target.path}: " if isinstance(tool.target, HttpOperation) else ""
    about: dict[str, Any] = {
        "name": tool.name,
        "description": (request + tool.description)[:DESCRIPTION_CHARACTERS_MAX],
    }
    for depth, fields_max in _DETAIL:
        about["input"] = tool.input.as_json(depth, fields_max)
        if not request.startswith(("GET ", "HEAD ")):  # no undo reads the result of a read
            about["output"] = tool.output.as_json(depth, fields_max)
        if len(json.dumps(about)) <= TOOL_CHARACTERS_MAX:
            break
    return about
