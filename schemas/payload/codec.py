"""Encode any Python object as a UTF-8 JSON payload, and decode it. The formats are described in `values`.

`encode_payload` accepts every object, so the outcome of a call can always be recorded. `canonical` gives equal bytes
for equal values, for use in digests.
"""

from __future__ import annotations

import json
import re
from collections.abc import Mapping
from hashlib import sha256
from itertools import chain
from typing import Any

import msgspec

from amends.schemas._record import Record
from amends.schemas.payload.canonical import canonical_value, nfc
from amends.schemas.payload.placeholders import (
    FORM,
    RESULT_REFERENCE,
    Cut,
    NotKept,
    Opaque,
    SecretDigest,
    UnreadablePayload,
)
from amends.schemas.payload.reprs import without_reprs
from amends.schemas.payload.values import DEPTH_MAX, from_json_value, is_plain, to_json_value

__all__ = [
    "DEPTH_MAX",
    "RESULT_BYTES_MAX",
    "Bounded",
    "Cut",
    "NotKept",
    "Opaque",
    "SecretDigest",
    "UnreadablePayload",
    "canonical",
    "canonical_digest",
    "contains_not_kept",
    "decode_payload",
    "decoded_form",
    "encode_after_image",
    "encode_bounded",
    "encode_payload",
    "encode_result",
    "former_form",
    "holds_opaque",
    "is_cut",
    "opaque_in",
    "snapshot",
    "without_secret_digests",
]

_encode = msgspec.json.Encoder().encode
_encode_sorted = msgspec.json.Encoder(order="sorted").encode
EXPONENT_FROM = 1e16  # larger floats are written with an exponent, whose sign msgspec omits
_OPAQUE_BEGINS = _encode({FORM: "opaque"})[:-1]  # no string matches: its quotes are escaped
_CONTAINERS = (dict, list, tuple)
copy_plain = msgspec.to_builtins
"""Returns an independent copy of a value that `is_plain`."""
CUT_BYTES_MIN = 256
RESULT_BYTES_MAX = 900 * 1024
"""The size limit of a recorded result. It leaves room for the other fields in a ledger record of one megabyte."""


def encode_payload(value: object, *, is_checked: bool = False) -> bytes:
    """Encode any object, without the reprs of opaque ones. Never raises because of the object's type or contents.

    With `is_checked`, the caller knows that the value `is_plain` with floats below `EXPONENT_FROM`.
    """
    try:
        if is_checked or is_plain(value, 0, EXPONENT_FROM):
            return _encode(value)
        if is_plain(value):
            from pydantic_core import to_json  # the encoder of release 0.2.0, whose bytes are compared with these

            return to_json(value)
    except Exception:  # noqa: S110 - the slow path handles lone surrogates and concurrently modified containers
        pass
    converted = to_json_value(value)
    data = _dump(converted)
    return _dump(without_reprs(converted)) if _OPAQUE_BEGINS in data else data


def _dump(value: Any) -> bytes:
    return json.dumps(value, ensure_ascii=False, allow_nan=False, separators=(",", ":")).encode()


def decode_payload(data: bytes) -> Any:
    """Decode a payload.

    Raises:
        UnreadablePayload: The bytes are invalid in any way. No other exception is raised.
    """
    try:
        value = _DECODER.decode(data.decode())
        return value if is_plain(value) else from_json_value(value)
    except UnreadablePayload:
        raise
    except (ValueError, RecursionError) as error:
        raise UnreadablePayload(f"not a payload: {error}") from error


def _refuse_constant(name: str) -> Any:
    raise UnreadablePayload(f"not a payload: {name} is not JSON")


# Created once, because `json.loads` builds a new decoder on each call that passes options.
_DECODER = json.JSONDecoder(parse_constant=_refuse_constant)


def decoded_form(value: object) -> Any:
    """Return `decode_payload(encode_payload(value))`, but with the reprs. JMESPath sees values in this form."""
    return value if is_plain(value) else from_json_value(to_json_value(value))


def former_form(value: object) -> Any:
    """Return the decoded form that release 0.2.0 gave `value`, for digests that must match that release's."""
    return value if is_plain(value) else from_json_value(to_json_value(value, convert=False))


def snapshot(value: object) -> Any:
    """Return an independent copy of `value` in decoded form."""
    return copy_plain(value) if is_plain(value) else from_json_value(to_json_value(value))


def leaves(value: object) -> list[object]:
    """Return everything in a decoded value that is not a container, the keys included."""
    if not isinstance(value, _CONTAINERS):
        return [value]
    found: list[object] = []
    for item in chain.from_iterable(value.items()) if isinstance(value, dict) else value:
        found += leaves(item) if isinstance(item, _CONTAINERS) else [item]
    return found


def contains_not_kept(value: object) -> bool:
    """Return whether a decoded value contains a placeholder for something that was not recorded."""
    return any(isinstance(leaf, NotKept) for leaf in leaves(value))


def opaque_in(value: object) -> list[Opaque]:
    """Return the `Opaque` placeholders in a decoded value."""
    return [leaf for leaf in leaves(value) if isinstance(leaf, Opaque)]


# --- bounded --------------------------------------------------------------------------------------------------------


class Bounded(Record):
    """A payload within a size limit. `digest` is that of the whole payload if it was truncated, otherwise None."""

    data: bytes
    digest: str | None = None


def encode_bounded(value: object, limit_bytes: int) -> Bounded:
    """Encode `value`, or a `Cut` placeholder for it if it exceeds `limit_bytes` (at least 256)."""
    assert limit_bytes >= CUT_BYTES_MIN, f"truncation needs at least {CUT_BYTES_MIN} bytes, not {limit_bytes}"
    whole = encode_payload(value)
    if len(whole) <= limit_bytes:
        return Bounded(whole)
    digest = sha256(whole).hexdigest()
    # Escaping at most doubles the size of the text, so half of the remaining space always fits.
    room = (limit_bytes - CUT_BYTES_MIN // 2 - len(digest)) // 2
    head = whole[: max(0, room)].decode("utf-8", "ignore")
    return Bounded(encode_payload(Cut(len(whole), digest, head)), digest)


def encode_after_image(value: object, limit_bytes: int) -> bytes | None:
    """Encode an after-image, or a `Cut` with the digest of its exact canonical form if it exceeds `limit_bytes`.

    An undo only compares the after-image, so its digest is enough. Return None for a large image that has a part which
    cannot be recorded.
    """
    whole = encode_payload(value)
    if len(whole) <= limit_bytes:
        return whole
    if contains_not_kept(recorded := decode_payload(whole)):
        return None
    return encode_payload(Cut(len(whole), sha256(canonical(recorded, exact_text=True)).hexdigest()))


def digest_image(payload: bytes) -> str:
    """Return the digest by which two images are compared, whether each was recorded whole or as a `Cut`."""
    image = decode_payload(payload)
    return image.digest if isinstance(image, Cut) else sha256(canonical(image, exact_text=True)).hexdigest()


def encode_result(value: object, external_resource_ids: Mapping[str, str]) -> bytes:
    """Encode a result that was learned after the call, truncating it so that it fits the limit with its ids."""
    beside = sum(len(name.encode()) + len(text.encode()) for name, text in external_resource_ids.items())
    return encode_bounded(value, max(CUT_BYTES_MIN, RESULT_BYTES_MAX - beside)).data


_CUT_BEGINS = encode_payload(Cut(0, "")).partition(b",")[0]  # a unique prefix, because `FORM` is reserved


def holds_lost_value(payload: bytes) -> bool:
    """Return whether a payload has an `Opaque` or `Cut` placeholder anywhere, without decoding it."""
    return _OPAQUE_BEGINS in payload or _CUT_BEGINS in payload


def lacks_undo_value(arguments: bytes, output: bytes | None) -> bool:
    """Return whether an event's undo arguments have a placeholder, or refer to a result that it does not hold whole."""
    if RESULT_REFERENCE in arguments and (output is None or is_cut(output)):
        return True
    return _OPAQUE_BEGINS in arguments or _CUT_BEGINS in arguments


def is_cut(payload: bytes) -> bool:
    """Return whether a payload was truncated, without decoding it."""
    return payload.startswith(_CUT_BEGINS)


def holds_opaque(payload: bytes) -> bool:
    """Return whether a payload contains an `Opaque` placeholder, without decoding it."""
    return _OPAQUE_BEGINS in payload


_SECRET_DIGEST = re.compile(re.escape(encode_payload(SecretDigest("?"))).replace(rb"\?", b"[0-9a-f]*"))


def without_secret_digests(payload: bytes) -> bytes:
    """Replace each secret's digest in a payload with null, without decoding it."""
    return _SECRET_DIGEST.sub(b"null", payload)


# --- canonical ------------------------------------------------------------------------------------------------------


def canonical(value: object, *, exact_text: bool = False) -> bytes:
    """Return bytes that are equal for equal values. They are for digests and comparisons, and cannot be decoded.

    Keys are sorted, numbers are compared by value (100, 100.0 and `Decimal("100")` are equal), and datetimes are in
    UTC. Strings are normalized to NFC unless `exact_text` is set.
    """
    # No float is below a limit of 0, and plain ASCII data without floats has nothing to normalize.
    if is_plain(value, float_end=0) and (data := _dump_ascii(value)):
        return data
    form = canonical_value(value if is_plain(value) else to_json_value(value), str if exact_text else nfc)
    return _dump_ascii(form) or json.dumps(form, separators=(",", ":"), sort_keys=True).encode()


def _dump_ascii(value: object) -> bytes | None:
    """Return what `json.dumps` would, only faster, or None if it would escape DEL or non-ASCII text."""
    try:
        data = _encode_sorted(value)
    except UnicodeEncodeError:  # a lone surrogate
        return None
    return data if data.isascii() and b"\x7f" not in data else None


def canonical_digest(value: object) -> str:
    """Return the SHA-256 of `canonical(value)` as 64 hex digits."""
    return sha256(canonical(value)).hexdigest()
