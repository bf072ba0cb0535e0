"""Remember each tool when it is declared, so that a registry finds it whatever the module then does with it."""

from __future__ import annotations

import inspect
import sys
from bisect import bisect_left
from collections.abc import Iterator
from types import ModuleType
from weakref import WeakKeyDictionary

from amends.tools.definition.tool import Tool

_by_module: WeakKeyDictionary[ModuleType, dict[tuple[str, str, str], Tool]] = WeakKeyDictionary()
_contracts: WeakKeyDictionary[ModuleType, dict[tuple[str, str], object]] = WeakKeyDictionary()


def remember(tool: Tool) -> None:
    """Note the tool under every module whose import is running. It replaces an earlier run of the same declaration."""
    for module in _importing():
        _by_module.setdefault(module, {})[tool.name, tool.module, tool.qualname] = tool


def remember_contract(name_and_location: tuple[str, str], declared: object) -> None:
    """Like `remember`, for the contract of a tool that has no decorator."""
    for module in _importing():
        _contracts.setdefault(module, {})[name_and_location] = declared


def _importing() -> Iterator[ModuleType]:
    frame = inspect.currentframe()
    while frame is not None:
        module = sys.modules.get(frame.f_globals.get("__name__", "")) if frame.f_code.co_name == "<module>" else None
        if isinstance(module, ModuleType):
            yield module
        frame = frame.f_back


def with_submodules(name: str) -> list[ModuleType]:
    """Return a module and its imported submodules."""
    return _with_submodules([name])


def _with_submodules(names: list[str]) -> list[ModuleType]:
    """Sort the imported modules once, because an SDK refers to hundreds and a process can have thousands."""
    imported = sorted(sys.modules)
    found = []
    for name in names:  # "/" follows "." in the order of characters
        found += [name, *imported[bisect_left(imported, f"{name}.") : bisect_left(imported, f"{name}/")]]
    return [module for each in found if (module := sys.modules.get(each)) is not None]


def declared_tools(loaded: list[ModuleType]) -> list[Tool]:
    """Return the tools declared during the import of these modules, or of modules that they refer to."""
    return list(dict.fromkeys(tool for module in _reached(loaded) for tool in _by_module.get(module, {}).values()))


def declared_contracts(loaded: list[ModuleType]) -> list[object]:
    """Like `declared_tools`, for what `remember_contract` noted."""
    return list(dict.fromkeys(each for module in _reached(loaded) for each in _contracts.get(module, {}).values()))


def _reached(loaded: list[ModuleType]) -> list[ModuleType]:
    held = {value for module in loaded for value in list(vars(module).values()) if type(value) is ModuleType}
    names = sorted({module.__name__ for module in held} - {"__main__"})
    modules = [*_with_submodules(names), *loaded]
    return [module for module in modules if type(module) is ModuleType]
