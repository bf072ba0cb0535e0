"""Explain the two ways in which a framework's `@tool` and an amends decorator can be combined wrongly."""

from __future__ import annotations

import ast
import linecache
import re
from collections.abc import Collection, Iterator
from types import FrameType

from amends.tools.definition.signature import underlying
from amends.tools.errors import ContractError

_REPLACING = {
    ("langchain_core", "tool"),
    ("agents", "function_tool"),
    ("crewai", "tool"),
    ("claude_agent_sdk", "tool"),
    ("agent_framework", "tool"),
}
"""The decorators, by package, that return an object without the function's attributes."""


def check_decorator_order(function: object, caller: FrameType, handlers: Collection[str]) -> None:
    """Raise ContractError if `function` is a framework's tool, or will be one when a handler is declared on it.

    The second mistake would raise AttributeError inside the framework, where amends cannot explain it. It is therefore
    found in the source, which is parsed only if the topmost decorator is one of `_REPLACING`.
    """
    file = caller.f_code.co_filename
    if not callable(function) and hasattr(function, "name") and hasattr(function, "description"):
        raise ContractError(
            f"{file}:{caller.f_lineno}: the amends decorator got a {type(function).__name__}, not a function. Swap the "
            "decorators, so that the framework's is applied last. If the tool has an undo, apply it after that, as in "
            "`tools = [tool(book)]`. For a tool that is not yours, use `amends.tools.contract`."
        )
    code = getattr(underlying(function), "__code__", None)
    if code is None or code.co_filename != file or code.co_firstlineno >= caller.f_lineno:
        return
    topmost = re.match(r"\s*@([\w.]+)", linecache.getline(file, code.co_firstlineno))
    if topmost is None or not _replaces_function(topmost[1], caller):
        return
    for use in _find_attribute_uses(file, code.co_firstlineno, code.co_name):
        if use.attr in handlers:
            raise ContractError(
                f"{file}:{use.lineno}: @{topmost[1]} replaces {code.co_name} with an object that has no `.{use.attr}`. "
                f"Remove @{topmost[1]} from line {code.co_firstlineno}, and apply it after the handlers are declared, "
                f"as in `tools = [{topmost[1]}({code.co_name})]`."
            )


def _replaces_function(dotted_name: str, caller: FrameType) -> bool:
    first, *rest = dotted_name.split(".")
    found = caller.f_locals.get(first, caller.f_globals.get(first))
    for name in rest:
        found = getattr(found, name, None)
    return (str(getattr(found, "__module__", "")).partition(".")[0], getattr(found, "__name__", "")) in _REPLACING


def _find_attribute_uses(file: str, line: int, name: str) -> Iterator[ast.Attribute]:
    """Yield each `@name.attribute` on the functions that follow the definition that starts at `line`."""
    try:
        tree = ast.parse("".join(linecache.getlines(file)))
    except SyntaxError:  # a notebook cell, or a file that has changed
        return
    for parent in ast.walk(tree):
        is_following = False
        for node in ast.iter_child_nodes(parent):
            if not isinstance(node, ast.FunctionDef | ast.AsyncFunctionDef):
                # A statement that mentions the name may rebind it.
                is_following = is_following and name not in re.findall(r"\w+", ast.unparse(node))
            elif node.name == name:
                is_following = any(each.lineno == line for each in node.decorator_list)
            elif is_following:
                used = (each.func if isinstance(each, ast.Call) else each for each in node.decorator_list)
                yield from (
                    each for each in used if isinstance(each, ast.Attribute) and ast.unparse(each.value) == name
                )
