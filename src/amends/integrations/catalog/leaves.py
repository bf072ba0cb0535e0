"""Read and compare JSON objects leaf by leaf. An array is one leaf, and a missing field equals an empty one. No I/O."""

from __future__ import annotations

import json
import math
from collections.abc import Iterable
from typing import Any

from amends.integrations.catalog.service import Json
from amends.schemas._record import Record
from amends.schemas.payload.codec import canonical

Path = tuple[str, ...]


class Unstated(Record):
    """A value that a request changes without stating it. Of an array, it can add and remove `items_max` items."""

    items_max: float = math.inf

    def explains(self, old: Any, new: Any) -> bool:
        """Return whether the request alone can have made a change."""
        old_items = old if isinstance(old, list) else []
        new_items = new if isinstance(new, list) else []
        added = sum(item not in old_items for item in new_items)
        removed = sum(item not in new_items for item in old_items)
        return max(added, removed) <= self.items_max


def value_at(value: Any, path: Path) -> Any:
    """Return the value at a path, or None. Everything below an unstated value is unstated."""
    for name in path:
        if not isinstance(value, Unstated):
            value = value.get(name) if isinstance(value, dict) else None
    return value


def mentions(value: Any, path: Path) -> bool:
    """Return whether a value has a path, or replaces one of its parents."""
    if not path or not isinstance(value, dict):
        return True
    return path[0] in value and mentions(value[path[0]], path[1:])


def list_leaves(value: Json, parent: Path = ()) -> dict[Path, Any]:
    """Return an object's leaves by their paths."""
    found: dict[Path, Any] = {}
    for name, part in value.items():
        path = (*parent, name)
        if isinstance(part, dict) and part:
            found |= list_leaves(part, path)
        else:  # an empty object is a leaf too, because a request can send it to clear a field
            found[path] = part
    return found


def with_leaves(value: Json, leaves: dict[Path, Any]) -> Json:
    """Return a copy of an object in which some leaves are set."""
    result = dict(value)
    for (name, *rest), leaf in leaves.items():
        parent = result[name] if isinstance(result.get(name), dict) else {}
        result[name] = with_leaves(parent, {tuple(rest): leaf}) if rest else leaf
    return result


def list_differences(one: Any, other: Any, path: Path = ()) -> list[Path]:
    """Return the paths at which two values differ."""
    if isinstance(one, dict) and isinstance(other, dict):
        names = sorted(one.keys() | other.keys())
        return [each for name in names for each in list_differences(one.get(name), other.get(name), (*path, name))]
    is_equal = one == other and canonical(one) == canonical(other)  # in Python, True equals 1
    is_equivalent = is_equal or (is_empty(one) and is_empty(other))
    return [] if is_equivalent else [path]


def is_empty(value: Any) -> bool:
    if isinstance(value, dict):
        return all(map(is_empty, value.values()))
    return value in (None, "", [])


def is_same(one: Any, other: Any, path: Path = ()) -> bool:
    """Return whether two values are equal at a path."""
    return not list_differences(value_at(one, path), value_at(other, path))


def shows(found: Any, sent: Any) -> bool:
    """Return whether a value is the one that was sent, apart from fields that the service has added."""
    if isinstance(sent, dict) and isinstance(found, dict):
        return all(shows(found.get(name), part) for name, part in sent.items())
    if isinstance(sent, list) and isinstance(found, list):
        return len(sent) == len(found) and all(map(shows, found, sent))
    return is_same(sent, found) or sent == json.dumps(found)  # a form sends numbers as text


def describe(paths: Iterable[Path]) -> str:
    return ", ".join(sorted({".".join(path) for path in paths}))
