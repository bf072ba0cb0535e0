"""Static checks that find JMESPath expressions that can never resolve or never match a parameter's type.

Only certain errors are reported. Errors that depend on a call's values are found later, by `resolve`.
"""

from __future__ import annotations

import dataclasses
import difflib
import typing
from collections.abc import Collection, Iterator
from typing import Any, cast

from jmespath.exceptions import JMESPathError
from jmespath.functions import Functions

from amends.tools.arguments.expressions import compile_expression, paths_read
from amends.tools.definition.signature import Shape
from amends.tools.errors import ContractError

_FUNCTIONS: dict[str, Any] = Functions.FUNCTION_TABLE
_CHEAP = ("contains", "starts_with", "ends_with", "length", "to_number")
_KINDS: dict[Any, str] = {
    str: "string", int: "number", float: "number", bool: "boolean", list: "list", tuple: "list", dict: "mapping"
}  # fmt: skip
_TAKES: dict[str, frozenset[str]] = {
    "string": frozenset({"string"}),
    "number": frozenset({"number", "string", "boolean"}),
    "boolean": frozenset({"boolean", "number", "string"}),
    "list": frozenset({"list"}),
    "mapping": frozenset({"mapping"}),
}
"""For each kind of parameter, the kinds of recorded value that pydantic's lax mode may convert to it."""


def find_function_error(text: str) -> str | None:
    """Describe the first unknown function or wrong argument count in an expression, or return None."""
    for node in _nodes(cast("dict[str, Any]", compile_expression(text).parsed)):
        if node["type"] != "function_expression":
            continue
        name = node["value"]
        given = len(node["children"])
        if name not in _FUNCTIONS:
            near = difflib.get_close_matches(name, _FUNCTIONS, 1)
            return f"JMESPath has no function {name}()" + (f"; did you mean {near[0]}()" if near else "")
        signature = _FUNCTIONS[name]["signature"]
        variadic = bool(signature and signature[-1].get("variadic"))
        if given != len(signature) and not (variadic and given > len(signature)):
            return f"{name}() takes {len(signature)} argument(s){' or more' if variadic else ''}, not {given}"
    return None


def checked_expression(where: str, text: object, roots: Collection[str]) -> str:
    """Return `text`. Raises ContractError unless it is valid JMESPath that starts from one of `roots`."""
    if not isinstance(text, str):
        raise ContractError(f'{where} is not a string: use a JMESPath expression, such as "{next(iter(roots))}.id".')
    try:
        paths = paths_read(text)
        wrong = find_function_error(text)
    except (JMESPathError, RecursionError) as error:
        raise ContractError(f"{where}: {text!r} is not valid JMESPath: {str(error).splitlines()[0]}") from error
    if wrong is not None:
        raise ContractError(f"{where}: {text!r}: {wrong}.")
    if not paths or any(not path or path[0] not in roots for path in paths):
        raise ContractError(f"{where}: {text!r} must start from one of {', '.join(roots)}.{hint_at_literal(text)}")
    return text


def find_resource_error(text: str) -> str | None:
    """Explain why an entry of `resources` is neither an expression over `input` nor a constant, or return None."""
    hint = f"For a constant, write \"'{text}'\", with both pairs of quotes."
    try:
        paths = paths_read(text)
        wrong = find_function_error(text)
    except (JMESPathError, RecursionError):
        return f"{text!r} is not valid JMESPath. {hint}"
    if wrong is not None:
        return f"{text!r}: {wrong}."
    if any(path[:1] != ("input",) for path in paths):
        return f'{text!r} must start from input, as in "input.account". {hint}'
    return None


def hint_at_literal(text: str) -> str:
    """Return a sentence on quoting if an expression compares with a bare word, which JMESPath reads as a field."""
    for node in _nodes(cast("dict[str, Any]", compile_expression(text).parsed)):
        if node["type"] == "comparator" and node["children"][1]["type"] == "field":
            word = node["children"][1]["value"]
            literal = {"true": "`true`", "false": "`false`", "null": "`null`", "none": "`null`"}.get(word.lower())
            return f" To compare with the value {word}, write {literal or repr(word)}, with these quotes."
    return ""


def is_cheap(text: str) -> bool:
    """Return whether an expression builds no new structures and has at most one loop.

    This rules out expressions that grow exponentially, such as `@ | [@, @] | [@, @] | …`.
    """
    nodes = list(_nodes(cast("dict[str, Any]", compile_expression(text).parsed)))
    kinds = [node["type"] for node in nodes]
    return (
        sum(kind.endswith("projection") for kind in kinds) <= 1
        and not any(kind.startswith("multi_select") for kind in kinds)
        and all(node["value"] in _CHEAP for node in nodes if node["type"] == "function_expression")
    )


def find_type_mismatch(tool: Shape, handler: Shape, name: str, text: str) -> str | None:
    """Explain why a dotted path can never supply the handler's parameter `name`, or return None if it can."""
    node = compile_expression(text).parsed
    path = _plain_path(cast("dict[str, Any]", node))
    if path is None or path not in paths_read(text):
        return None
    if path[0] == "output" and len(path) > 1:
        fields = _fields_of(tool.returns)
        if fields and path[1] not in fields:
            return f"the tool returns {tool.returns.__name__}, which has {', '.join(fields)} but no {path[1]!r}"
    found = _hint_at(tool, path)
    kind = _kind_of(found)
    wanted = _kind_of(handler.hints.get(name, Any))
    if kind is None or wanted is None or kind in _TAKES[wanted] or (found is int and wanted == "string"):
        return None
    return f"the recorded value is a {kind}, but {name!r} takes a {wanted}: change the type of {name!r}"


def _plain_path(node: dict[str, Any]) -> tuple[str, ...] | None:
    """Return the names in a dotted path such as `a.b.c`, or None for any other expression."""
    if node["type"] == "field":
        return (node["value"],)
    if node["type"] != "subexpression":
        return None
    parts = [_plain_path(child) for child in node["children"]]
    return None if None in parts else tuple(name for part in parts for name in part or ())


def _nodes(node: dict[str, Any]) -> Iterator[dict[str, Any]]:
    yield node
    for child in node.get("children", ()):
        if isinstance(child, dict):
            yield from _nodes(cast("dict[str, Any]", child))


def _hint_at(tool: Shape, path: tuple[str, ...]) -> Any:
    """Return the type of a recorded value according to the tool's annotations, or Any."""
    match path:
        case ("input", name):
            return tool.hints.get(name, Any)
        case ("output",):
            return tool.returns
        case ("output", field):
            return _fields_of(tool.returns).get(field, Any)
        case _:
            return Any


def _kind_of(hint: Any) -> str | None:
    origin = typing.get_origin(hint)
    if origin is typing.Annotated:
        return None  # a validator may accept any input type
    bare = origin or hint
    return _KINDS.get(bare) if isinstance(bare, type) else None


def _fields_of(returns: Any) -> dict[str, Any]:
    """Return the field types of a TypedDict or dataclass, or {} if they cannot be determined."""
    if not isinstance(returns, type) or not (typing.is_typeddict(returns) or dataclasses.is_dataclass(returns)):
        return {}
    try:
        hints = typing.get_type_hints(returns, include_extras=False)
    except Exception:  # annotations can run arbitrary code; a failure only means fewer checks
        return {}
    if dataclasses.is_dataclass(returns):
        return {field.name: hints.get(field.name, Any) for field in dataclasses.fields(returns)}
    return hints
