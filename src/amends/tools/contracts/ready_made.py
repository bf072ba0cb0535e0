"""Select the contract sets that ship with amends by their names, such as "stripe".

Such a name can also be that of a module: the vendor's SDK, or a user's own module of tools. The user's module wins if
it declares a tool or a contract. The set's full module name, such as `amends.integrations.catalog.stripe`, always
means the set.
"""

from __future__ import annotations

import importlib
import importlib.util
import sys
from collections.abc import Iterable, Mapping
from pathlib import Path
from types import FunctionType
from typing import Any

from amends.schemas._record import Record
from amends.tools.contracts.declaration import ToolContract
from amends.tools.definition.declared import declared_contracts, declared_tools, with_submodules
from amends.tools.definition.tool import Tool

PACKAGE = "amends.integrations.catalog"
"""The package that holds the sets. Like a user's module of contracts, a set is imported only when it is named."""

SDKS = {
    "aws": (),
    "github": ("PyGithub",),
    "postgres": ("postgres",),
    "slack": ("slack_sdk", "slackclient"),
    "stripe": ("stripe",),
}
"""The name of each set, with the distributions that install a module of the same name."""

MOCK = "mock"
"""The value of `tested_against` for a contract that was tested only against a mock written for amends."""

HIDDEN_TEXT = "(a secret that amends did not record)"
"""Stands for a secret in a before-image, which cannot hold the usual placeholder."""

_DESCRIPTION = ("docs", "tested_against")


class ContractSet(Record):
    """The contracts for one vendor's API.

    Attributes:
        name: The set's name. It is also its lane, its connection, and the start of each contract's name.
        tools: Entries as in a contract file. Each also has `docs`, the address of the vendor's page, and
            `tested_against`, which is the name of another project's emulator, or `MOCK`.
        url: The default URL of the set's connection, which needs a token. None if its handlers use no connection.
        upkeep: Names a function as "module:name", if the set has one. A compensator calls it at startup, when it may
            raise `SettingsWrong`, and then calls its result every hour.
        undo_check: Names a function as "module:name" that checks the undos' credentials. Only a compensator calls it,
            for the tools that have no `undo_credentials` check of their own.
    """

    name: str
    tools: Mapping[str, Mapping[str, Any]]
    url: str | None = None
    upkeep: str | None = None
    undo_check: str | None = None

    @property
    def source(self) -> str:
        """What errors and reports call the set, in place of a file name."""
        return f"{PACKAGE}.{self.name}"

    @property
    def contents(self) -> dict[str, Any]:
        """The set as the contents of a contract file."""
        tools = {name: {k: v for k, v in spec.items() if k not in _DESCRIPTION} for name, spec in self.tools.items()}
        return {"tools": tools}


def find_ready_made(source: object) -> ContractSet | None:
    """Return the set that a source of contracts names, or None if the source is something else.

    Raises:
        ImportError: A user's module of that name cannot be imported. Its own exceptions also pass through.
    """
    if not isinstance(source, str) or (name := source.removeprefix(f"{PACKAGE}.")) not in SDKS:
        return None
    if name == source and _is_users_tool_module(name):
        return None
    found: ContractSet = importlib.import_module(f"{PACKAGE}.{name}").CONTRACTS
    return found


def ready_made_among(sources: Iterable[object]) -> list[ContractSet]:
    """Return the sets that some sources name, each once."""
    return list({found.name: found for found in map(find_ready_made, sources) if found is not None}.values())


def _is_users_tool_module(name: str) -> bool:
    if name not in sys.modules:
        spec = importlib.util.find_spec(name)
        if spec is None or (spec.origin is not None and _must_not_import(name, Path(spec.origin).resolve())):
            return False
        importlib.import_module(name)
    modules = with_submodules(name)
    held = (value for module in modules for value in list(vars(module).values()))
    return bool(declared_tools(modules) or declared_contracts(modules)) or any(map(_is_declaration, held))


def _is_declaration(value: object) -> bool:
    """Return whether a module's attribute is a contract or a tool, which it may have imported from elsewhere."""
    return type(value) is ToolContract or (type(value) is FunctionType and type(vars(value).get("tool")) is Tool)


def _must_not_import(name: str, origin: Path) -> bool:
    """Return whether a file is the vendor's SDK, which is slow to import, or the script that is already running."""
    script = getattr(sys.modules.get("__main__"), "__file__", None)
    if script is not None and Path(script).resolve() == origin:
        return True
    from importlib.metadata import distributions  # slow to import

    installed = (each for sdk in SDKS[name] for each in distributions(name=sdk))
    return any(Path(str(each.locate_file(name))).resolve() == origin.parent for each in installed)
