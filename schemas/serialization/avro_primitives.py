"""Avro encoding of primitive values, arrays and maps, from which `codegen` builds record readers and writers.

Readers accept untrusted bytes. They raise IndexError, ValueError or UnicodeDecodeError on invalid input. They run in
time proportional to the input and never allocate memory in advance based on a count in it.
"""

from __future__ import annotations

from collections.abc import Callable, Mapping
from enum import Enum
from functools import lru_cache
from typing import Any

from amends.schemas.text import REPLACE_SURROGATES

Writer = Callable[[Any], bytes]
Reader = Callable[[bytes, int], tuple[Any, int]]
"""Takes bytes and a start position, and returns the value and its end position."""

_LONG_MIN = -(1 << 63)
_LONG_MAX = (1 << 63) - 1
_RAW_MAX = (1 << 64) - 1
_WEIGHT_MAX = 0x80**9  # a varint has at most 64 bits in ten bytes
_FOUR_BYTES = 1 << 28  # the smallest varint of five bytes
_SIX_BYTES = 1 << 35  # of six
_SEVEN_BYTES = 1 << 42  # of seven


@lru_cache(maxsize=1_024)
def write_long(value: int) -> bytes:
    """Return `value` as an Avro zig-zag varint. Cached, because events repeat leases and their workflow's offset.

    Raises:
        ValueError: It does not fit in 64 bits.
    """
    if not _LONG_MIN <= value <= _LONG_MAX:
        raise ValueError(f"{value} does not fit in 64 bits")
    rest = (value << 1) ^ (value >> 63)
    # Every record has offsets, leases and timestamps, so varints of up to four bytes, or of six, avoid the loop.
    if rest < _FOUR_BYTES:
        if rest < 0x80:
            return bytes((rest,))
        if rest < 0x4000:
            return bytes((rest & 0x7F | 0x80, rest >> 7))
        if rest < 0x20_0000:
            return bytes((rest & 0x7F | 0x80, rest >> 7 & 0x7F | 0x80, rest >> 14))
        return bytes((rest & 0x7F | 0x80, rest >> 7 & 0x7F | 0x80, rest >> 14 & 0x7F | 0x80, rest >> 21))
    if _SIX_BYTES <= rest < _SEVEN_BYTES:
        low = rest & 0x1F_FFFF
        high = rest >> 21
        return bytes(
            (
                low & 0x7F | 0x80,
                low >> 7 & 0x7F | 0x80,
                low >> 14 | 0x80,
                high & 0x7F | 0x80,
                high >> 7 & 0x7F | 0x80,
                high >> 14,
            )
        )
    out = bytearray()
    while rest > 0x7F:
        out.append((rest & 0x7F) | 0x80)
        rest >>= 7
    out.append(rest)
    return bytes(out)


SMALL_END = 2_048
SMALL = [*(write_long(value) for value in range(SMALL_END)), write_long(-1)]
"""Precomputed varints of small numbers. The last entry encodes -1 (an unknown offset), so `SMALL[-1]` works."""


def text(value: str) -> bytes:
    raw = value.encode("utf-8", REPLACE_SURROGATES)
    size = len(raw)
    return (SMALL[size] if size < SMALL_END else write_long(size)) + raw


def write_map(value: Mapping[str, str]) -> bytes:
    """Encode a map that is not empty."""
    parts = [write_long(len(value))]
    for name, item in value.items():
        parts += text(name), text(item)
    return b"".join(parts) + b"\x00"


def write_array(values: tuple[Any, ...], item: Writer) -> bytes:
    """Encode an array that is not empty."""
    return b"".join((write_long(len(values)), *map(item, values), b"\x00"))


NUMBERS = (*((byte >> 1) ^ -(byte & 1) for byte in range(0x80)), *(None,) * 0x80)
"""The value of a varint by its first byte, or None if it has more bytes."""
SIZES = tuple(-1 if number is None else number for number in NUMBERS)
"""Like `NUMBERS`, for lengths. A negative entry means that the length has more bytes or is invalid."""


def read_long(data: bytes, at: int) -> tuple[int, int]:
    raw = 0
    weight = 1  # the interpreter multiplies faster than it shifts
    while (byte := data[at]) > 0x7F:
        raw += (byte - 0x80) * weight
        weight *= 0x80
        at += 1
        if weight > _WEIGHT_MAX:
            raise ValueError("a number of more than ten bytes")
    raw += byte * weight
    if raw > _RAW_MAX:
        raise ValueError("a number of more than 64 bits")
    return ~(raw >> 1) if raw & 1 else raw >> 1, at + 1


def read_bytes(data: bytes, at: int) -> tuple[bytes, int]:
    size, at = read_long(data, at)
    if size < 0:
        raise ValueError("a negative length")
    # Slicing past the end does not raise. The next index, or the caller's length check, detects the truncation.
    return data[at : at + size], at + size


def read_text(data: bytes, at: int) -> tuple[str, int]:
    size = SIZES[data[at]]
    if size < 0:
        raw, end = read_bytes(data, at)
        return raw.decode(), end
    end = at + 1 + size
    return data[at + 1 : end].decode(), end


def read_array(data: bytes, at: int, item: Reader) -> tuple[tuple[Any, ...], int]:
    """Read blocks of items, each after its count, until a count of 0."""
    found: list[Any] = []
    while True:
        count, at = (short, at + 1) if (short := SIZES[data[at]]) >= 0 else read_long(data, at)
        if count == 0:
            return tuple(found), at
        if count < 0:  # a negative count is followed by the block's size in bytes
            _, at = read_long(data, at)
        for _ in range(abs(count)):
            value, at = item(data, at)
            found.append(value)


def read_map(data: bytes, at: int) -> tuple[dict[str, str], int]:
    entries, at = read_array(data, at, _read_entry)
    return dict(entries), at


def _read_entry(data: bytes, at: int) -> tuple[tuple[str, str], int]:
    name, at = read_text(data, at)
    value, at = read_text(data, at)
    return (name, value), at


class Members(dict[bytes, Any]):
    """An enum's members by their encoded value. An unknown value, as from a newer version, raises ValueError."""

    def __init__(self, kind: type[Enum]) -> None:
        super().__init__((str(member.value).encode(), member) for member in kind)
        self.kind = kind

    def __missing__(self, raw: bytes) -> Any:
        raise ValueError(f"{raw.decode(errors='replace')!r} is not a known {self.kind.__name__}")
