"""Recognise library values that stand for a plain one, such as numpy scalars and the id types of database drivers.

Libraries are recognised by name and never imported. Nothing is revealed that the value's repr or text does not show.
"""

from __future__ import annotations

import operator
import re
from enum import Enum
from typing import Any, Final
from uuid import UUID

NOT_PLAIN: Final = object()
ARRAY_ITEMS_MAX = 1_000
"""Larger arrays stay opaque, so that passing one does not exceed the size limit of a call's input."""

_ID_CLASS = re.compile(r"(?:Id|ID|Oid|Uuid|Ulid|Guid|Ksuid)$")
_ID_TEXT = re.compile(r"[^\s<>*]{1,200}")
_NULLS = frozenset({"NAType", "NaTType"})


def library_of(kind: type) -> str:
    return str(kind.__module__).partition(".")[0]


def is_array_class(kind: type) -> bool:
    return kind.__name__ == "ndarray" and library_of(kind) == "numpy"


def is_id_class(kind: type) -> bool:
    """Return whether a class is named like an id and has a text form, as `bson.ObjectId` and `ulid.ULID` do."""
    if _ID_CLASS.search(kind.__name__) is None or hasattr(kind, "_meta") or hasattr(kind, "__mapper__"):
        return False  # a Django or SQLAlchemy model may be named like an id
    has_text: bool = kind.__str__ is not object.__str__  # type: ignore[comparison-overlap]
    return has_text and not issubclass(kind, str | int | bytes | tuple | Enum | UUID)


def id_text(value: object) -> str | None:
    """Return the text of an id object, or None for any other value, including one whose repr hides its text."""
    kind = type(value)
    if not is_id_class(kind):
        return None
    text = str(value)
    is_shown = kind.__repr__ is object.__repr__ or text in repr(value)
    return text if is_shown and _ID_TEXT.fullmatch(text) else None


def plain_value(value: Any) -> object:
    """Return the value that `value` stands for, or NOT_PLAIN. The items of a list may need converting too."""
    kind = type(value)
    library = library_of(kind)
    if library == "numpy":
        return _of_numpy(value)
    if library == "pandas":
        return None if kind.__name__ in _NULLS else NOT_PLAIN
    if library == "django" and kind.__name__ == "__proxy__":  # a lazy translation or URL
        return value + "" if isinstance(value + "", str) else NOT_PLAIN
    if (text := id_text(value)) is not None:
        return text
    if hasattr(kind, "__index__") and not hasattr(kind, "__len__"):
        return operator.index(value)
    return NOT_PLAIN


def _of_numpy(value: Any) -> object:
    if is_array_class(type(value)):
        return NOT_PLAIN if value.size > ARRAY_ITEMS_MAX else list(value) if value.ndim else value[()]
    code = value.dtype.kind if any(base.__name__ == "generic" for base in type(value).__mro__) else "?"
    if code in "mM":  # `item` would turn nanoseconds into a bare integer
        coarse = value.astype(f"{code}8[us]")
        item = value.item() if type(value.item()) is not int else coarse.item() if coarse == value else 0
        return NOT_PLAIN if type(item) is int else item
    item = value.item() if code in "biuf" else None
    return item if type(item) in (bool, int, float) else NOT_PLAIN
