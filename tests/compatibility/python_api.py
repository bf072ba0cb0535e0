"""Describes public Python objects: signatures, members, enum values and exception names."""

from __future__ import annotations

import ast
import dataclasses
import enum
import functools
import importlib
import inspect
import pkgutil
import re
import sys
import textwrap
import types
import typing
from collections.abc import Mapping
from typing import Any

from pydantic import BaseModel
from tests.compatibility.modules import CREATED_BY_AMENDS, DEPLOYED, DOCUMENTED, RECEIVED, public_names

from amends.producers.testing import memory_runtime
from amends.tools import KEY, Absent, Step, Undone, compensable
from amends.tools.definition.handlers import qualified_name

AGENT_PACKAGES = ("amends.tools.", "amends.producers.", "amends.kafka.", "amends.schemas.", "amends.local.")
"""Code that runs in an agent's process. Any of its exceptions may end a workflow and be recorded by name."""

Definition = ast.FunctionDef | ast.AsyncFunctionDef


def public_objects() -> dict[str, object]:
    """Return the public objects by their dotted names."""
    found = {
        f"{path}.{name}": getattr(importlib.import_module(path), name)
        for path in (*DOCUMENTED, *DEPLOYED)
        for name in public_names(path)
    }
    return found | attribute_methods()


def attribute_methods() -> dict[str, object]:
    """Return the documented methods of objects whose class is internal."""
    with memory_runtime() as memory:
        return {"amends.producers.Runtime.sources.learn": memory.runtime.sources.learn}


def collect_names(objects: Mapping[str, object]) -> dict[str, Any]:
    found = {name: describe(value) for name, value in objects.items()}
    for name, value in objects.items():
        if classes := [path for path, cls in objects.items() if cls is type(value)]:
            found[name]["instance_of"] = classes
    return found


def collect_received() -> dict[str, Any]:
    """Return the public members of the classes that users only receive, by the name of the class."""
    found = {}
    for path, names in RECEIVED.items():
        cls = pkgutil.resolve_name(path)
        members = describe(cls)["members"]
        found[cls.__name__] = {name: members[name] for name in names}
    return found


def collect_tool_defaults() -> dict[str, Any]:
    """Return the contract of a tool that is declared without options, which shows the default of each option."""

    @compensable("payments.charge")
    def charge(amount: int, idempotency_key: str = KEY) -> None: ...

    @charge.undo(arguments={"amount": "input.amount"})
    def refund(amount: int, idempotency_key: str = KEY) -> None: ...

    @charge.probe
    def was_charged(step: Step) -> Absent:
        return Absent()

    @charge.verify
    def was_refunded(amount: int) -> Undone:
        return Undone()

    return dataclasses.asdict(charge.tool.contract)


def collect_exceptions(objects: Mapping[str, object]) -> dict[str, list[str]]:
    """Return the base classes of each exception whose name can reach the ledger, by that name."""
    classes = {each for each in imported_exceptions() if _may_be_recorded(each)}
    classes |= {value for value in objects.values() if is_exception(value)}
    return {
        qualified_name(each): sorted(
            qualified_name(base) for base in each.__mro__[1:-1] if base in classes or not is_ours(base)
        )
        for each in classes
    }


def imported_exceptions() -> set[type[BaseException]]:
    """Return the exception classes that the imported modules of amends define."""
    modules = (module for path, module in sys.modules.copy().items() if path.startswith("amends."))
    values = (value for module in modules for value in vars(module).values())
    return {value for value in values if is_exception(value) and value.__module__.partition(".")[0] == "amends"}


def _may_be_recorded(error: type[BaseException]) -> bool:
    if "_recorded_module" in vars(error):
        return True
    return error.__module__.startswith(AGENT_PACKAGES) and not error.__name__.startswith("_")


def describe(value: object) -> dict[str, Any]:
    """Return what a caller can rely on. Annotations and the names of internal types are left out."""
    if is_type_alias(value):
        return {"kind": "type"}
    if isinstance(value, type):
        return _describe_class(value)
    if inspect.isroutine(value):
        return {"kind": "function", **_describe_call(value)}
    if type(value) in (str, int):
        return {"kind": "constant", "value": repr(value)}
    return {"kind": "object"}


def _describe_class(cls: type) -> dict[str, Any]:
    if issubclass(cls, enum.Enum):
        return {"kind": "enum", "values": {name: repr(member.value) for name, member in cls.__members__.items()}}
    found: dict[str, Any] = {"kind": "class", "members": {name: {"kind": "attribute"} for name in attributes(cls)}}
    for name, member in methods(cls).items():
        if isinstance(member, property | functools.cached_property):
            settable = {"settable": True} if getattr(member, "fset", None) else {}
            found["members"][name] = {"kind": "attribute", **settable}
        else:
            kind = "method" if inspect.isfunction(member) else "class method"
            first, *others = map(_describe_call, overloads(cls, name))
            more = {f"overload {number}": other for number, other in enumerate(others, 2)}
            found["members"][name] = {"kind": kind, **first, **more}
    if (signature := constructor(cls)) is not None:
        found["parameters"] = _describe_parameters(signature)
    if issubclass(cls, BaseException):
        found["recorded_as"] = qualified_name(cls)
        for name, value in classification(cls).items():
            found["members"][name]["value"] = _describe_default(value)
    if issubclass(cls, tuple):
        found["is_tuple"] = True
    return found


def _describe_call(function: Any) -> dict[str, Any]:
    found = {
        "async": inspect.iscoroutinefunction(function),
        "parameters": _describe_parameters(inspect.signature(function)),
    }
    if (options := keyword_options(function)) is not None:
        found["options"] = {name: literal_values(hint) for name, hint in typing.get_type_hints(options).items()}
    return found


def _describe_parameters(signature: inspect.Signature) -> list[dict[str, str]]:
    return [
        {"name": each.name, "kind": each.kind.name.lower()}
        | ({} if each.default is each.empty else {"default": _describe_default(each.default)})
        for each in signature.parameters.values()
    ]


def _describe_default(value: object) -> str:
    if isinstance(value, enum.Enum):
        return repr(value.value)
    if value is None or isinstance(value, str | bytes | int | float):
        return repr(value)
    if isinstance(value, tuple | list):
        return f"({', '.join(map(_describe_default, value))})"
    if isinstance(value, set | frozenset):
        return f"{{{', '.join(sorted(map(_describe_default, value)))}}}"
    if isinstance(value, Mapping):
        return f"{{{', '.join(f'{key!r}: {_describe_default(item)}' for key, item in value.items())}}}"
    if dataclasses.is_dataclass(value) and not isinstance(value, type):
        return _describe_default([getattr(value, field.name) for field in dataclasses.fields(value)])
    return "<function>" if callable(value) else "<object>"


def constructor(cls: type) -> inspect.Signature | None:
    """Return the signature for creating an instance, or None if the class has no constructor of its own."""
    if issubclass(cls, BaseModel | enum.Enum) or vars(cls).get("_is_protocol"):
        return None
    if f"{cls.__module__}.{cls.__qualname__}" in CREATED_BY_AMENDS:
        return None
    if not any({"__init__", "__new__"} & set(vars(base)) for base in _our_bases(cls)):
        return None if issubclass(cls, BaseException) else inspect.Signature()
    signature = inspect.signature(cls)
    if not dataclasses.is_dataclass(cls):
        return signature
    factories = {field.name: field.default_factory for field in dataclasses.fields(cls)}
    return signature.replace(
        parameters=[
            each.replace(default=factory()) if callable(factory := factories.get(each.name)) else each
            for each in signature.parameters.values()
        ]
    )


def methods(cls: type) -> dict[str, Any]:
    """Return the public methods and properties that amends defines for a class, in source order."""
    special = {"__call__", "__enter__", "__exit__", "__aenter__", "__aexit__", "__iter__", "__len__", "__bool__"}
    kinds = (types.FunctionType, classmethod, staticmethod, property, functools.cached_property)
    return {
        name: member
        for base in reversed(_our_bases(cls))
        for name, member in vars(base).items()
        if (name[0] != "_" or name in special) and isinstance(member, kinds)
    }


def overloads(cls: type, name: str) -> list[Any]:
    """Return a method without `self` or `cls`. A protocol's method that has only overloads gives one item for each."""
    member = inspect.getattr_static(cls, name)
    if not inspect.isfunction(member):
        return [getattr(cls, name)]
    if member.__module__ != "typing":
        return [types.MethodType(member, cls)]
    declared: Any = types.SimpleNamespace(__module__=cls.__module__, __qualname__=f"{cls.__qualname__}.{name}")
    return [types.MethodType(each, cls) for each in typing.get_overloads(declared)]


def keyword_options(function: Any) -> type | None:
    """Return the `TypedDict` behind `**options: Unpack[...]`. Its keys are the function's real parameters."""
    for parameter in inspect.signature(function).parameters.values():
        if match := re.fullmatch(r"Unpack\[([\w.]+)\]", str(parameter.annotation)):
            return typing.cast("type", eval(match[1], inspect.unwrap(function).__globals__))
    return None


def literal_values(hint: object) -> list[str]:
    return list(typing.get_args(hint)) if typing.get_origin(hint) is typing.Literal else []


def classification(error: type[BaseException]) -> dict[str, object]:
    """Return the class attributes that callers branch on, such as `retry_safe`. Message texts are left out."""
    values = {name: getattr(error, name, None) for name in attributes(error)}
    return {name: value for name, value in values.items() if isinstance(value, int | enum.Enum)}


def attributes(cls: type) -> list[str]:
    """Return the public fields, class attributes, and attributes that a method assigns to `self`."""
    found: list[str] = []
    for base in reversed(_our_bases(cls)):
        found += [*inspect.get_annotations(base), *vars(base)]
        for member in vars(base).values():
            if inspect.isfunction(member) and (definition := parse_function(member)) is not None:
                found += [
                    node.attr
                    for node in ast.walk(definition)
                    if isinstance(node, ast.Attribute)
                    and isinstance(node.ctx, ast.Store)
                    and ast.unparse(node.value) == "self"
                ]
    excluded = {"model_config", *methods(cls)}
    return [name for name in dict.fromkeys(found) if name[0] != "_" and name not in excluded]


def parse_function(function: Any) -> Definition | None:
    """Return a function's syntax tree, or None if the function was generated and has no source."""
    try:
        node = ast.parse(textwrap.dedent(inspect.getsource(function))).body[0]
    except (OSError, SyntaxError):
        return None
    return node if isinstance(node, Definition) else None


def is_type_alias(value: object) -> bool:
    return typing.get_origin(value) is not None


def is_exception(value: object) -> typing.TypeGuard[type[BaseException]]:
    return not is_type_alias(value) and isinstance(value, type) and issubclass(value, BaseException)


def is_ours(cls: type) -> bool:
    return cls.__module__.startswith("amends.")


def _our_bases(cls: type) -> list[type]:
    return [base for base in cls.__mro__ if is_ours(base)]
