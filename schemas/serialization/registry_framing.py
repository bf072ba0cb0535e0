"""The schema registry's wire format, and a process's cache of schema ids. No I/O.

Registry framing is `00`, a 4-byte schema id and the same Avro body as in single-object encoding. Only the prefix
differs, so it is computed once, and readers accept both formats.

amends also puts the schema's fingerprint in a header (`SCHEMA_HEADER`), so its own readers need no registry. The ids
matter only for records from third-party producers.
"""

from __future__ import annotations

from collections.abc import Callable, Mapping, Sequence
from typing import Any, Protocol

from amends.schemas.serialization.avro_primitives import Reader

REGISTERED = 0x00
FRAME_BYTES = 5
SCHEMA_HEADER = "amends-schema"
"""The header with the writer's schema fingerprint: 16 hex digits, in the byte order of single-object encoding."""

SchemaLookup = Callable[[int], Mapping[str, Any] | None]
"""Returns the schema for a registry id, or None if there is no such id. Any exception means that the lookup failed."""


class HasHeaders(Protocol):
    """A Kafka record that has headers."""

    @property
    def headers(self) -> Sequence[tuple[str, bytes]]:
        """The headers. They are expensive with some clients, so they are read only for an unknown schema id."""
        ...


def frame(number: int) -> bytes:
    """Return the prefix for a record whose schema has the registry id `number`."""
    return bytes([REGISTERED]) + number.to_bytes(FRAME_BYTES - 1, "big")


def framed_id(data: bytes) -> int | None:
    """Return the schema id in `data`, or None if it does not have registry framing."""
    if len(data) <= FRAME_BYTES or data[0] != REGISTERED:
        return None
    return int.from_bytes(data[1:FRAME_BYTES], "big")


class Framing:
    """This process's view of the schema registry.

    Attributes:
        look_up: Queries the registry for an id that is not in `known`.
        frames: The prefix for each record type. Empty until all ids are known, and replaced as a whole.
        known: Cached readers by id. They never expire, because a registry does not reuse ids.
    """

    __slots__ = ("frames", "known", "look_up")

    def __init__(self, look_up: SchemaLookup) -> None:
        self.look_up = look_up
        self.frames: Mapping[type, bytes] = {}
        self.known: dict[int, tuple[Reader, type]] = {}
