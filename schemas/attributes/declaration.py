"""What is declared of an attribute, and the table of all declarations."""

from __future__ import annotations

import json
import pkgutil
from importlib import import_module
from typing import NamedTuple

import msgspec

from amends.schemas import attributes

# The types of values, all of which are strings on the wire.
FLAG = "flag"  # only its presence counts
NUMBER = "number"  # an integer in decimal
TEXT = "text"
LIST = "list"  # words that are separated by spaces
JSON = "JSON"


class Attribute(NamedTuple):
    """An entry of the table.

    Attributes:
        key: If it ends in a space or a dot, it is the prefix of many keys.
        records: The `codec.WIRE_NAMES` of the records that carry it, separated by spaces.
        since: The release that has added it.
    """

    key: str
    records: str
    type: str
    since: str


_declared: list[Attribute] = []


def declare(key: str, records: str, type: str, since: str) -> str:
    """Add an `Attribute` to the table, and return its key as a plain string, which is the fastest to look up."""
    _declared.append(Attribute(key, records, type, since))
    return key


def list_attributes() -> list[Attribute]:
    """Return the whole table."""
    for module in pkgutil.iter_modules(attributes.__path__):
        import_module(f"{attributes.__name__}.{module.name}")
    return list(_declared)


class Json[T]:
    """The codec of a structured value. `decode` raises a ValueError if the text has another shape."""

    def __init__(self, shape: type[T]) -> None:
        self._shape = shape

    def encode(self, value: T) -> str:
        return json.dumps(value, default=msgspec.structs.astuple)

    def decode(self, text: str) -> T:
        return msgspec.convert(json.loads(text), self._shape)
