"""Let an undo's expressions read fields of objects that are not recorded, such as ORM rows and API objects.

Only the public fields that an expression names are read, so the rest of the object stays out of the ledger.
"""

from __future__ import annotations

from collections.abc import Mapping
from contextlib import suppress
from typing import Any

from amends.schemas.payload.codec import DEPTH_MAX, Opaque, decoded_form, leaves
from amends.schemas.payload.stand_ins import ARRAY_ITEMS_MAX, id_text, library_of
from amends.schemas.payload.values import fields_of, is_plain


class IdText(str):
    """The text of an id object. A handler needs an annotation to say whether it wants the text or the object."""

    __slots__ = ("class_name",)
    class_name: str


class LiveObject(Opaque):
    """An unrecorded object whose fields JMESPath can read through `get`. Each field is read once."""

    __slots__ = ("_fields", "_value")
    _fields: dict[str, Any]
    _value: Any

    def __init__(self, value: object) -> None:
        super().__init__(f"{type(value).__module__}.{type(value).__qualname__}", "", "")
        object.__setattr__(self, "_value", value)
        object.__setattr__(self, "_fields", {})

    def get(self, name: str) -> Any:
        """Return a field, None if there is none, or a placeholder if it is private or cannot be read."""
        if name not in self._fields:
            try:
                self._fields[name] = _field(self._value, name)
            except Exception as error:  # a property may raise anything
                self._fields[name] = Opaque(f"{self.type}, whose {name} raised {type(error).__name__}", "", "")
        return self._fields[name]

    def list_names(self) -> list[object]:
        """Return the object's keys or public attributes, without reading their values."""
        try:
            if callable(getattr(type(self._value), "keys", None)):
                return list(self._value.keys())
            return [name for name in vars(self._value) if not name.startswith("_")]
        except Exception:  # it has no `__dict__`, or its own code failed
            return []


def _field(value: Any, name: str) -> Any:
    # Keys come first, because a pandas row's attributes `name` and `size` are not its columns.
    if callable(getattr(type(value), "keys", None)) and name in value.keys():  # noqa: SIM118 - `in` may search values
        return readable(value[name])
    if name.startswith("_"):
        return Opaque(f"{type(value).__qualname__}, whose {name} is private", "", "")
    # A commit expires a SQLAlchemy row. Reading it then needs an open session, but its state keeps the primary key.
    state = getattr(value, "__dict__", {}).get("_sa_instance_state")
    if state is not None and state.identity is not None and name in state.unloaded:
        for column, part in zip(state.mapper.primary_key, state.identity, strict=True):
            if state.mapper.get_property_by_column(column).key == name:
                return readable(part)
    return readable(getattr(value, name, None))


def readable(value: object, above: tuple[int, ...] = ()) -> Any:
    """Return a copy of `value` in decoded form, with `LiveObject` for opaque objects and `IdText` for id objects."""
    if type(value) in (str, int) or isinstance(value, Opaque | IdText):
        return value
    if id(value) not in above and len(above) < DEPTH_MAX:
        with suppress(Exception):  # the object's own code raised; its other fields may still be readable
            if (parts := _readable_parts(value, (*above, id(value)))) is not None:
                return parts
    decoded = decoded_form(value)
    return LiveObject(value) if isinstance(decoded, Opaque) else decoded


def _readable_parts(value: Any, above: tuple[int, ...]) -> Any:
    fields = fields_of(value) or value
    if isinstance(fields, Mapping):
        return {decoded_form(key): readable(item, above) for key, item in fields.items()}
    if isinstance(value, list | tuple) or _is_column(value):
        return [readable(item, above) for item in value]
    if (text := id_text(value)) is not None:
        marked = IdText(text)
        marked.class_name = type(value).__name__
        return marked
    return None


def _is_column(value: Any) -> bool:
    """Return whether a value is a short pandas column or index. A row, whose labels are text, is read by field."""
    if library_of(type(value)) != "pandas" or getattr(value, "ndim", 0) != 1 or len(value) > ARRAY_ITEMS_MAX:
        return False
    return not any(isinstance(label, str) for label in getattr(value, "index", ()))


def searchable(value: object) -> Any:
    """Return a live or decoded value in the form that an undo's expressions read."""
    return value if is_plain(value) else readable(value)


def id_class_in(value: object) -> str | None:
    """Return the class name of the first id object in a searchable value, or None if it has none."""
    return next((leaf.class_name for leaf in leaves(value) if isinstance(leaf, IdText)), None)
