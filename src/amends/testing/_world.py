"""Compares two readings of the services' data. No I/O."""

from __future__ import annotations

import dataclasses
from collections import Counter
from collections.abc import Iterator, Mapping, Sequence
from decimal import Decimal
from typing import Any

Reading = dict[str, Counter[object]]
"""The values at each path. Equal rows share their paths, so a path can have several values."""

_CONTAINER = Counter[object]([...])
_NUMBERS = (int, float, Decimal)
_AMOUNT_MAX = 10**9  # a larger number is likely to be a time
_SHOWN_CHARACTERS = 100


def flatten(value: object) -> Reading:
    """Return a reading that does not depend on the order of rows, since a restored row may return elsewhere."""
    reading: Reading = {}
    for path, leaf in _walk(value, "world"):
        reading.setdefault(path, Counter())[leaf] += 1
    return reading


def _walk(value: Any, path: str) -> Iterator[tuple[str, object]]:
    if isinstance(value, list | set | frozenset):
        parts = [(f"[{_identify(row)}]", row) for row in value]
    elif (fields := _find_fields(value)) is not None:
        parts = [(f".{name}", each) for name, each in fields.items()]
    else:
        yield path, value if isinstance(value, _NUMBERS) else repr(value)
        return
    yield path, ...
    for name, part in parts:
        yield from _walk(part, path + name)


def _find_fields(value: Any) -> Mapping[Any, object] | None:
    if isinstance(value, Mapping):
        return value
    if isinstance(value, Sequence) and not isinstance(value, str | bytes):
        return dict(enumerate(value))
    if dataclasses.is_dataclass(type(value)):
        return dataclasses.asdict(value)
    return dict(value) if hasattr(value, "model_dump") else None


def _identify(row: object) -> object:
    fields = _find_fields(row)
    return fields.get("id", fields.get("_id", next(iter(fields.values())))) if fields else row


def find_changes(old: Reading, new: Reading) -> set[str]:
    """Return the paths at which two readings differ."""
    return {path for path in old | new if old.get(path) != new.get(path)}


def describe_changes(old: Reading, new: Reading, paths: set[str] | None = None) -> list[str]:
    """Describe the differences at `paths`, or all of them."""
    paths = find_changes(old, new) if paths is None else paths
    paths = select_values(paths, old, new) or paths
    return [f"{path} should be {_show(old.get(path))}, but is {_show(new.get(path))}" for path in sorted(paths)]


def _show(values: Counter[object] | None) -> str:
    shown = ("present" if each is ... else str(each)[:_SHOWN_CHARACTERS] for each in (values or Counter()).elements())
    return " and ".join(shown) or "absent"


def select_values(paths: set[str], *readings: Reading) -> set[str]:
    """Leave out the paths of containers, which several writers can share."""
    return {path for path in paths if all(each.get(path) != _CONTAINER for each in readings)}


def select_amounts(paths: set[str], reading: Reading) -> set[str]:
    """Return the paths that hold amounts or counts, as opposed to ids and times."""
    return {
        path
        for path in paths
        if not path.endswith(("id", "Id", "ID"))
        and any(isinstance(each, _NUMBERS) and each < _AMOUNT_MAX for each in reading.get(path, ()))
    }
