"""Find out whether a condition fits the result that it reads.

JMESPath takes a missing field for null, and values of different types for unequal. A misspelt or outdated condition is
therefore simply false. For a condition that holds an undo back, such as `existed_when`, false means that the undo runs,
so such a condition must first fit the result.

A condition may expect a field to be missing: it compares the field with `null`, or reads it inside `not_null(...)`.
The call's input and before-image may lack fields too, because they are the user's own data.
"""

from __future__ import annotations

import logging
from collections.abc import Mapping
from decimal import Decimal
from typing import Any, Final

from jmespath.visitor import TreeInterpreter

from amends.schemas.facts import Origin
from amends.tools.arguments.expressions import SEARCH_ERRORS, compile_expression, describe_fields, evaluate_condition

logger = logging.getLogger(__name__)

REMEDY: Final = "Correct the condition, or give a field that may be missing a default with not_null(...)"

_RESULTS: Final = ("output", "body")
_KINDS: Final = (
    (type(None), "null"),
    (bool, "a boolean"),
    ((int, float, Decimal), "a number"),
    (str, "a string"),
    (list, "a list"),
    (dict, "an object"),
)
_PLAIN: Final = TreeInterpreter()


def find_misfit(condition: str, root: Mapping[str, Any]) -> str:
    """Return why a condition cannot be decided on `root`, or "". The reason quotes no value."""
    data = dict(root)
    try:
        _Checker(data).visit(compile_expression(condition).parsed, data)
    except _MisfitError as error:
        return str(error)
    except SEARCH_ERRORS as error:
        return f"it fails with {type(error).__name__}"
    return ""


def judge_existed_when(tool_name: str, condition: str, root: Mapping[str, Any]) -> Origin:
    """Return which call made an effect, and log a warning if the condition does not fit the call's result."""
    if misfit := find_misfit(condition, root):
        logger.warning(
            "%s: existed_when cannot be decided, because %s. A rollback will leave this call to an operator. %s.",
            tool_name,
            misfit,
            REMEDY,
        )
        return Origin.UNCLEAR
    existed = evaluate_condition(condition, root)
    return Origin.UNCLEAR if existed is None else Origin.EXISTED if existed else Origin.OWN


class _MisfitError(Exception):
    pass


class _Checker(TreeInterpreter):
    """A JMESPath interpreter that raises `_MisfitError` where the standard one would go on with null or false."""

    def __init__(self, root: dict[str, Any]) -> None:
        super().__init__()
        self._root = root

    def visit(self, node: Any, *args: Any, **_: Any) -> Any:
        is_exempt = _expects_missing(node) or (args[0] is self._root and not _reads_result(node))
        return _PLAIN.visit(node, *args) if is_exempt else super().visit(node, *args)

    def visit_field(self, node: Any, value: Any) -> Any:
        if not isinstance(value, dict) or node["value"] not in value:
            raise _MisfitError(f"the recorded result has no field {node['value']!r}{describe_fields(value)}")
        return value[node["value"]]

    def visit_comparator(self, node: Any, value: Any) -> Any:
        kinds = [_name_kind(self.visit(child, value)) for child in node["children"]]
        found = super().visit_comparator(node, value) if kinds[0] == kinds[1] or "null" in kinds else None
        if found is None:
            raise _MisfitError(f"it compares {kinds[0]} with {kinds[1]}")
        return found


def _expects_missing(node: dict[str, Any]) -> bool:
    if node["type"] == "comparator":
        return any(child["type"] == "literal" and child["value"] is None for child in node["children"])
    return bool(node["type"] == "function_expression" and node["value"] == "not_null")


def _reads_result(node: Any) -> bool:
    """Whether a part of an expression starts from the result. `input.body` does not."""
    if node["type"] == "field":
        return node["value"] in _RESULTS
    children = node["children"][:1] if node["type"] == "subexpression" else node["children"]
    return any(isinstance(child, dict) and _reads_result(child) for child in children)


def _name_kind(value: object) -> str:
    return next((name for kind, name in _KINDS if isinstance(value, kind)), f"a {type(value).__name__}")
