"""Translate between fields and a list of `{op, path, value}`, as JSON Patch and SCIM send it. No I/O."""

from __future__ import annotations

from collections.abc import Iterator
from typing import Any

from amends.integrations.catalog.leaves import Path, Unstated, mentions, value_at, with_leaves
from amends.integrations.catalog.service import Json

SCIM_LIST = "Operations"


def find_operations(body: Any) -> list[Json]:
    """Return the operations in a request's body, or [] if it sends fields."""
    listed = body.get(SCIM_LIST) if isinstance(body, dict) else body
    if isinstance(listed, list) and all(isinstance(each, dict) and "op" in each for each in listed):
        return listed
    return []


def as_fields(operations: list[Json], before: Json) -> Json:
    """Return the fields that some operations send."""
    sent: Json = {}
    for kind, target, value in _list_targets(operations):
        path = _parse_path(target)
        parents = (path[: length + 1] for length in range(len(path)))
        array = next((each for each in parents if isinstance(value_at(before, each), list)), None)
        # A move or a copy does not state its value, and a SCIM filter in brackets does not state its target.
        is_stated = kind in ("add", "replace", "remove") and "[" not in target
        # On a whole array, an `add` of JSON Patch, whose paths begin with a slash, replaces it. One of SCIM appends.
        targets_whole_array = is_stated and array == path
        replaces_array = targets_whole_array and (kind == "replace" or target.startswith("/"))
        if array and not replaces_array:
            # An array is one leaf, so all that is known is how many of its items the call can have changed.
            earlier = value_at(sent, array)
            items = earlier.items_max if isinstance(earlier, Unstated) else 0
            items += len(value) if isinstance(value, list) else 1
            sent = with_leaves(sent, {array: Unstated(items)})
        else:
            sent = with_leaves(sent, {path: value if is_stated else Unstated()})
    return sent


def as_operations(call_body: Any, paths: list[Path], before: Json, now: Json) -> Any:
    """Return a body like the call's that gives some leaves their previous values."""
    is_scim = isinstance(call_body, dict)
    operations = []
    for path in paths:
        pointer = "".join("/" + name.replace("~", "~0").replace("/", "~1") for name in path)
        operation = {"op": "remove", "path": _format_scim_path(path) if is_scim else pointer}
        if mentions(before, path):
            operation |= {"op": "replace" if mentions(now, path) else "add", "value": value_at(before, path)}
        operations.append(operation)
    return call_body | {SCIM_LIST: operations} if is_scim else operations


def _list_targets(operations: list[Json]) -> Iterator[tuple[str, str, Any]]:
    """Yield the kind, the path and the value of each write."""
    for each in operations:
        kind = str(each["op"]).lower()
        value = each.get("value")
        if kind == "move":
            yield "remove", str(each.get("from")), None
        if not each.get("path") and isinstance(value, dict):
            # Without a path, the value holds the fields to write.
            yield from ((kind, name, part) for name, part in value.items())
        elif kind != "test":
            yield kind, str(each.get("path")), value


def _parse_path(text: str) -> Path:
    """Parse a JSON Pointer, or a SCIM path, which may begin with the URN of a schema extension."""
    if text.startswith("/"):
        return tuple(name.replace("~1", "/").replace("~0", "~") for name in text.split("/")[1:])
    plain = text.partition("[")[0]  # the filter in `emails[type eq "work"]` selects within one leaf
    extension, _, attribute = plain.rpartition(":")
    return tuple(filter(None, (extension, *attribute.split(".")))) or (text,)


def _format_scim_path(path: Path) -> str:
    is_in_extension = ":" in path[0] and len(path) > 1
    return f"{path[0]}:{'.'.join(path[1:])}" if is_in_extension else ".".join(path)
