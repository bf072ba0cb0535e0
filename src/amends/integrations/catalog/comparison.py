"""Compare a whole object with what a call left. Every field counts unless it is listed as ignored. No I/O."""

from __future__ import annotations

from collections.abc import Collection
from typing import Any

from amends.integrations.catalog.leaves import list_differences
from amends.integrations.catalog.service import Json
from amends.schemas.payload.codec import contains_not_kept


def without_fields(value: Any, paths: Collection[str]) -> Any:
    """Return a value without some fields. "user.followers" names a field of an object, or of each item of a list."""
    if isinstance(value, list):
        return [without_fields(each, paths) for each in value]
    if not isinstance(value, dict) or not paths:
        return value
    return {
        name: without_fields(part, [path.removeprefix(f"{name}.") for path in paths if path.startswith(f"{name}.")])
        for name, part in value.items()
        if name not in paths
    }


def find_differences(one: Json, other: Json) -> list[str]:
    """Return the paths of the fields that differ. A missing field equals an empty one."""
    return [".".join(path) for path in list_differences(one, other)]


def find_changes(reported: Json, found: Json, ignored: Collection[str] = ()) -> list[str]:
    """Return the paths of the fields that differ from a response which reports only some of an object's fields."""
    reported = without_fields(reported, ignored)
    return [path for path in find_differences(reported, found) if _is_reported(reported, path)]


def _is_reported(value: Any, path: str) -> bool:
    name, _, rest = path.partition(".")
    if name not in value:
        return False
    return _is_reported(value[name], rest) if rest else not contains_not_kept(value[name])
