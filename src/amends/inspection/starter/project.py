"""Find out what a starter must say about the user's project. Modules are imported, but no tool is called."""

from __future__ import annotations

from collections.abc import Sequence
from dataclasses import replace
from pathlib import Path

from amends.inspection.discover.model import DiscoveryError, Findings
from amends.inspection.discover.proposals import propose
from amends.inspection.discover.python_tools import describe_tool, find_python_tools, find_reference
from amends.schemas._record import Record
from amends.schemas.contract import Effect
from amends.tools.contracts.catalog import Catalog
from amends.tools.contracts.parameters import parameters_of
from amends.tools.definition.handlers import Role
from amends.tools.lanes import find_needed_lane
from amends.tools.registry import HandlerRegistry

CONTRACTS = "contracts.yaml"
GITIGNORE = ".gitignore"


class SampleCall(Record):
    """A call for the user to complete. `reference` is "module:function", or "" if the tool cannot be imported."""

    tool: str
    reference: str
    parameters: tuple[str, ...]


class Project(Record):
    """A project as it will be once its proposals are accepted.

    Attributes:
        sources: The modules and the contract file, for agents and compensators.
        calls: One call of each tool that has an undo or may need one.
        dependency_file: The name of the file that lists the project's dependencies, or "".
        ignored: The patterns of its `.gitignore` and `.dockerignore`, in Docker's syntax. They may name its secrets.
    """

    sources: tuple[str, ...]
    findings: Findings
    lanes: tuple[str, ...]
    calls: tuple[SampleCall, ...]
    dependency_file: str
    ignored: tuple[str, ...]


def inspect_project(sources: Sequence[str]) -> Project:
    """Inspect the project in the current directory. Raises DiscoveryError or ContractError."""
    tools = find_python_tools(sources)
    if not tools:
        raise DiscoveryError(
            f"found no tool in {', '.join(sources)}: name the module that defines your tools' functions, or an agent "
            "or a list of tools as module:attribute"
        )
    modules = list(dict.fromkeys(source.partition(":")[0] for source in sources))
    existing = [*modules, CONTRACTS] if Path(CONTRACTS).exists() else modules
    catalog = Catalog(existing)
    declared = {tool.name for tool in tools if catalog.resolve(tool.name, tool.schema, tool.function).has_contract}
    found = [describe_tool(tool) for tool in tools]
    findings = propose([replace(each, skip="it has a contract") if each.name in declared else each for each in found])

    proposed = {"tools": {each.name: each.contract for each in findings.proposals}}
    catalog = Catalog([*existing, proposed])
    registry = HandlerRegistry()
    registry.load([*existing, proposed])
    handlers = [each.shape.function for tool in registry for role in Role if (each := registry.find(role, tool.name))]
    lanes = set(registry.lanes)
    calls = []
    for tool, described in zip(tools, found, strict=True):
        contract = catalog.resolve(tool.name, tool.schema, tool.function).contract
        if lane := find_needed_lane(contract):
            lanes.add(lane)
        if contract.undo is not None or (contract.effect is Effect.UNCLASSIFIED and tool.function not in handlers):
            required = tuple(name for name in described.parameters if name in described.input.required)
            if (shape := parameters_of(None, tool.function).function) is not None:  # no framework injects in the test
                required += tuple(name for name in shape.supplied if name in shape.required and name not in required)
            calls.append(SampleCall(tool.name, find_reference(tool.function) if tool.function else "", required))
    dependency_file = next((name for name in ("requirements.txt", "pyproject.toml") if Path(name).is_file()), "")
    served = tuple(sorted(lanes)) or ("default",)
    # In Git, `!name/` includes only a directory again. In Docker, it would also include the files in it.
    for_git = (line for line in _read_patterns(GITIGNORE) if not (line.startswith("!") and line.endswith("/")))
    ignored = (*map(_translate_git_pattern, for_git), *_read_patterns(".dockerignore"))
    return Project((*modules, CONTRACTS), findings, served, tuple(calls), dependency_file, ignored)


def _read_patterns(name: str) -> list[str]:
    """Return the patterns of an ignore file, which need not exist. Raises DiscoveryError."""
    try:
        lines = Path(name).read_text("utf-8-sig", errors="replace").splitlines()
    except FileNotFoundError:
        return []
    except OSError as error:
        raise DiscoveryError(f"cannot read {name}: {error.strerror}") from None
    return [line.strip() for line in lines if line.strip() and not line.startswith("#")]


def _translate_git_pattern(line: str) -> str:
    """Return a pattern in Docker's syntax. Git matches a name at any depth, and Docker only at the top."""
    negation = "!" if line.startswith("!") else ""
    pattern = line.removeprefix("!").rstrip("/").replace("[!", "[^")
    return negation + (pattern.lstrip("/") if "/" in pattern else f"**/{pattern}")
