"""Evaluate a contract's JMESPath condition against a response. No I/O.

JMESPath treats a missing field as null, so `body.state != 'open'` and `!body[?id == 'a']` would be true of any
unrelated response. Here, a condition is false if the response lacks a field that it reads. An explicit null counts as a
value.

Each `*_when` option takes one condition or a list:

- A status, such as `404`, matches any response with that status except an HTML page, which may come from a gateway or a
  login page. 3xx and 408 are not allowed, and 5xx only in `key_refused_when`.
- An expression, such as `"body.state == 'closed'"`, matches only a success: 200, 201, 204, or an MCP result without
  `isError`. It does not match if a field that it names is missing, except for the conditions that hold an undo back.
  For MCP, `body` is the structured content, or else the text, parsed as JSON if possible.
- Both: `{status: 400, if: "body.code == 'already_refunded'"}`, or for MCP `{status: error, if: "contains(body, 'no such
  order')"}`.

An expression can also read the step, except inside a filter, so write `contains(body.orders[*].ref, input.ref)`. amends
does not follow pagination; request the specific item.
"""

from __future__ import annotations

from collections.abc import Mapping
from typing import Any, cast

from jmespath.visitor import TreeInterpreter

from amends.schemas.payload.codec import contains_not_kept
from amends.tools.arguments.expressions import SEARCH_ERRORS, compile_expression, is_true, paths_read


def holds(condition: str, root: Mapping[str, Any]) -> bool:
    """Return whether `root` has every field that `condition` reads, and the condition is true."""
    if not all(_is_there(root, path) for path in paths_read(condition)):
        return False
    try:
        return is_true(_Strict().visit(compile_expression(condition).parsed, dict(root)))
    except (LookupError, *SEARCH_ERRORS):
        return False


def _is_there(found: Any, path: tuple[str, ...]) -> bool:
    if found[path[0]] is None:
        return False
    for name in path:
        if not isinstance(found, dict) or name not in found:
            return False
        found = cast("dict[str, Any]", found)[name]
    return not contains_not_kept(found)


def _of_kind(kind: type, found: Any) -> Any:
    if not isinstance(found, kind):
        raise LookupError  # noqa: TRY004 - a value of the wrong type counts as missing
    return found


class _Strict(TreeInterpreter):
    """A JMESPath interpreter that raises LookupError instead of substituting null for a missing value."""

    def visit_field(self, node: Any, value: Any) -> Any:
        return _of_kind(dict, value)[node["value"]]

    def visit_index(self, node: Any, value: Any) -> Any:
        return super().visit_index(node, _of_kind(list, value))

    def visit_comparator(self, node: Any, value: Any) -> Any:
        return _of_kind(bool, super().visit_comparator(node, value))

    def visit_flatten(self, node: Any, value: Any) -> Any:
        return _of_kind(list, super().visit_flatten(node, value))

    def visit_value_projection(self, node: Any, value: Any) -> Any:
        base, each = node["children"]
        return self._found_in(list(_of_kind(dict, self.visit(base, value)).values()), each)

    def visit_projection(self, node: Any, value: Any) -> Any:
        base, *rest = node["children"]
        return self._found_in(_of_kind(list, self.visit(base, value)), *rest)

    def visit_filter_projection(self, node: Any, value: Any) -> Any:
        return self.visit_projection(node, value)

    def _found_in(self, items: list[Any], each: Any, wanted: Any = None) -> list[Any]:
        """Project over items, skipping those that lack a field. An empty result is valid only if none was skipped."""
        found: list[Any] = []
        lacking = False
        for item in items:
            try:
                if wanted is None or is_true(self.visit(wanted, item)):
                    found.append(self.visit(each, item))
            except LookupError:
                lacking = True
        if lacking and not found:
            raise LookupError
        return [each_found for each_found in found if each_found is not None]
