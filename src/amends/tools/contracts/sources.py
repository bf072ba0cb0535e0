"""Load contracts from modules, files and mappings. Agents and compensators both load them here."""

from __future__ import annotations

import importlib
import importlib.util
import os
from collections.abc import Iterable, Mapping
from dataclasses import dataclass, field
from pathlib import Path
from types import ModuleType
from typing import Any

from amends.tools.contracts.declaration import ToolContract
from amends.tools.contracts.entries import RESOURCES, Declaration, Entry, declaration_of, entries_of
from amends.tools.contracts.ready_made import PACKAGE, ContractSet, find_ready_made
from amends.tools.definition.declared import declared_contracts, with_submodules
from amends.tools.definition.signature import AnyCallable
from amends.tools.definition.tool import Tool
from amends.tools.errors import ContractError
from amends.tools.overrides.contract_file import ContractFile, read_contract_file

ContractSource = (
    str | os.PathLike[str] | ModuleType | Mapping[str, Any] | ToolContract | tuple[ToolContract, ...] | AnyCallable
)
"""A module or its name, the path of a file, a mapping in the file's format, a contract, those of a resource, or a
decorated tool."""


@dataclass(slots=True)
class LoadedSources:
    """What some sources declare, by name or pattern."""

    modules: list[ModuleType] = field(default_factory=list)
    decorated: list[Tool] = field(default_factory=list)  # only those that were given directly
    declarations: dict[str, Declaration] = field(default_factory=dict)
    entries: dict[str, list[Entry]] = field(default_factory=dict)  # those without Python handlers, in the order given
    ready_made: list[ContractSet] = field(default_factory=list)

    def declare(self, declaration: Declaration) -> None:
        tool = declaration.declared.tool
        before = self.declarations.get(tool.name, declaration).declared.tool
        if before.location != tool.location:
            raise ContractError(f"{tool.location}: {tool.name} already has a contract at {before.location}; keep one.")
        self.declarations[tool.name] = declaration

    def read(self, file: ContractFile, source: str) -> None:
        if isinstance(file.value, Mapping) and RESOURCES in file.value:
            for declared in importlib.import_module(f"{PACKAGE}.rest.declaration").read_resources(file, source):
                self.declare(Declaration(declared))
            file = ContractFile({key: value for key, value in file.value.items() if key != RESOURCES}, file.lines)
        for entry in entries_of(file, source):
            if entry.python_handlers:
                self.declare(declaration_of(entry))
            else:
                self.entries.setdefault(entry.name, []).append(entry)


def is_file(source: str) -> bool:
    """Return whether a source that is given as text is the path of a file, and not the name of a module."""
    if not source.lower().endswith((".yaml", ".yml", ".json")):
        return os.sep in source and not source.endswith(".py") and Path(source).is_file()
    try:
        return os.sep in source or Path(source).exists() or importlib.util.find_spec(source) is None
    except (ImportError, ValueError):
        return True


def load_sources(sources: Iterable[ContractSource]) -> LoadedSources:
    """Import the modules, read the files and import the handlers that they name.

    Raises:
        ContractError: A source is invalid, or two of them declare handlers for one name.
        ImportError: A module cannot be imported. Exceptions from the module's own code also pass through.
    """
    loaded = LoadedSources()
    flat = (each for source in sources for each in (source if isinstance(source, tuple) else [source]))
    given = [(source, find_ready_made(source)) for source in flat]
    for each in {found.name: found for _, found in given if found}.values():  # first, so that other files override them
        loaded.ready_made.append(each)
        loaded.read(ContractFile(each.contents, {}), each.source)
    for at, (source, found) in enumerate(given):
        if found is not None:
            continue
        if isinstance(source, os.PathLike) or (isinstance(source, str) and is_file(source)):
            loaded.read(read_contract_file(Path(source)), str(Path(source)))
        elif isinstance(source, str | ModuleType):
            module = importlib.import_module(source) if isinstance(source, str) else source
            name = source if isinstance(source, str) else module.__name__
            loaded.modules += [module, *(each for each in with_submodules(name) if each is not module)]
        elif isinstance(source, Mapping):
            loaded.read(ContractFile(source, {}), f"contracts[{at}]")
        elif isinstance(source, ToolContract):
            loaded.declare(Declaration(source))
        elif isinstance(tool := getattr(source, "tool", source), Tool):
            loaded.decorated.append(tool)
        else:
            raise ContractError(
                f"contracts[{at}] is a {type(source).__name__}. Pass a module or its name, the path of a YAML or JSON "
                "file, a mapping, or the result of `contract(...)`."
            )
    held = [value for module in loaded.modules for value in list(vars(module).values())]
    for value in (*declared_contracts(loaded.modules), *held):
        if type(value) is ToolContract:  # not `isinstance`, which would wake a lazy proxy
            loaded.declare(Declaration(value))
    return loaded
