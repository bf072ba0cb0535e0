"""Compares two readings of the services' data. No I/O."""

from __future__ import annotations

import dataclasses
import re
from collections import Counter
from collections.abc import Iterable, Mapping, Sequence
from decimal import Decimal
from typing import Any

Reading = dict[str, Counter[object]]
"""The values at each path. Equal rows share their paths, so a path can have several values.

A container's own value is a frozenset, which for a row of a list holds its contents.
"""

_NUMBERS = (int, float, Decimal)
_AMOUNT_MAX = 10**9  # a larger number is likely to be a time
_SHOWN_CHARACTERS = 100


def flatten(value: object) -> Reading:
    """Return a reading that does not depend on the order of rows, since a restored row may return elsewhere."""
    reading: Reading = {}
    for path, leaf in _walk(value, "world"):
        reading.setdefault(path, Counter())[leaf] += 1
    return reading


def _walk(value: Any, path: str, *, is_row: bool = False) -> list[tuple[str, object]]:
    if not isinstance(value, list) and (fields := _find_fields(value)) is not None:
        parts = [leaf for name, each in fields.items() for leaf in _walk(each, f"{path}.{name}")]
    elif isinstance(value, Iterable) and not isinstance(value, str | bytes):
        parts = [leaf for row in value for leaf in _walk(row, f"{path}[{_identify(row)}]", is_row=True)]
    elif isinstance(value, float):
        return [(path, round(value, 9))]
    else:
        return [(path, value if isinstance(value, _NUMBERS) else repr(value))]
    return [(path, frozenset(parts if is_row else ())), *parts]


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


def count_changes(paths: set[str], old: Reading, new: Reading) -> Counter[str]:
    """Count the changed values by path, without the ids of rows. A row that was saved twice counts twice."""
    counts = Counter[str]()
    for path in paths:
        growth = new.get(path, Counter()).total() - old.get(path, Counter()).total()
        counts[re.sub(r"\[.*?\]", "[*]", path)] += max(1, abs(growth))
    return counts


def describe_changes(old: Reading, new: Reading, paths: set[str] | None = None) -> list[str]:
    """Describe the differences at `paths`, or all of them."""
    paths = find_changes(old, new) if paths is None else paths
    paths = select_values(paths, old, new) or paths
    shown = ((path, _show(old.get(path)), _show(new.get(path))) for path in sorted(paths))
    return [f"{path} differs" if was == now else f"{path} should be {was}, but is {now}" for path, was, now in shown]


def _show(values: Counter[object] | None) -> str:
    if values is None:
        return "absent"
    return " and ".join(
        "present" if isinstance(it, frozenset) else str(it)[:_SHOWN_CHARACTERS] for it in values.elements()
    )


def select_values(paths: set[str], *readings: Reading) -> set[str]:
    """Leave out the paths of containers, which several writers can share."""
    return {
        path for path in paths if not any(isinstance(it, frozenset) for each in readings for it in each.get(path, ()))
    }


def select_amounts(paths: set[str], reading: Reading) -> set[str]:
    """Return the paths that hold amounts or counts, as opposed to ids and times."""
    return {
        path
        for path in paths
        if not path.endswith(("id", "Id", "ID"))
        and any(isinstance(each, _NUMBERS) and each < _AMOUNT_MAX for each in reading.get(path, ()))
    }
