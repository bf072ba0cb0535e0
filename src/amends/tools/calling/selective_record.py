"""A `Record` that leaves some fields out of its repr or its equality."""

from __future__ import annotations

from typing import Any, ClassVar

from amends.schemas._record import Record


class SelectiveRecord(Record):
    """A record with the equivalent of a dataclass's `field(repr=False)` and `field(compare=False)`."""

    _NOT_SHOWN: ClassVar[tuple[str, ...]] = ()
    _NOT_COMPARED: ClassVar[tuple[str, ...]] = ()

    def _fields_except(self, left_out: tuple[str, ...]) -> list[tuple[str, Any]]:
        return [(name, getattr(self, name)) for name in self.__struct_fields__ if name not in left_out]

    def __rich_repr__(self) -> list[tuple[str, Any]]:  # `rich` prints local variables in tracebacks
        return self._fields_except(self._NOT_SHOWN)

    def __repr__(self) -> str:
        return f"{type(self).__qualname__}({', '.join(f'{name}={value!r}' for name, value in self.__rich_repr__())})"

    def __eq__(self, other: object) -> bool:
        if not isinstance(other, SelectiveRecord) or type(other) is not type(self):
            return NotImplemented
        return self._fields_except(self._NOT_COMPARED) == other._fields_except(self._NOT_COMPARED)

    def __ne__(self, other: object) -> bool:  # the inherited one does not call `__eq__`
        return not self == other

    def __hash__(self) -> int:
        return hash(tuple(self._fields_except(self._NOT_COMPARED)))
