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

# How an attribute is kept from harming a release that does not know it, while `RECORDS_OF` names that release.
IGNORED = "ignored"  # It is written, and the older release does no harm by overlooking it.
DROPPED = "dropped"  # The downgrader removes it, because the work is still right without it.
REFUSED = "refused"  # The downgrader raises, because the user has asked for what the older release cannot do.
WITHHELD = "withheld"  # Its writer must ask `Fleet`, and do without the feature. The downgrader does nothing.


class Attribute(NamedTuple):
    """An entry of the table.

    Attributes:
        key: If it ends in a space or a dot, it is the prefix of many keys.
        records: The names of the Avro records that carry it, separated by spaces.
        since: The release that has added it.
        in_older: How earlier releases cope.
        option: The name by which a user has asked for a `REFUSED` attribute.
    """

    key: str
    records: str
    type: str
    since: str
    in_older: str
    option: str = ""


_declared: list[Attribute] = []


def declare(key: str, records: str, type: str, since: str, in_older: str, option: str = "") -> str:
    """Add an `Attribute` to the table, and return its key as a plain string, which is the fastest to look up."""
    _declared.append(Attribute(key, records, type, since, in_older, option))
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
