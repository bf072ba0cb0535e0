"""The canonical JSON form, which equal values share.

Numbers are normalized by value, strings to NFC and datetimes to UTC. Memory addresses are removed from the reprs of
opaque objects, because they differ between processes.
"""

from __future__ import annotations

import json
import re
import unicodedata
from collections.abc import Callable
from datetime import UTC, datetime
from decimal import Decimal
from typing import Any

from amends.schemas.payload.placeholders import FORM, OPAQUE_TEXT_CHARACTERS

_INTEGER_DIGITS_MAX = 400  # longer numbers are written as digits and an exponent
_ADDRESS = re.compile(r" at 0x[0-9a-fA-F]+")


def nfc(text: str) -> str:
    return text if text.isascii() else unicodedata.normalize("NFC", text)


def canonical_value(value: Any, normalize: Callable[[str], str] = nfc) -> Any:
    """Return the canonical form of a JSON value. `normalize` normalizes its strings."""
    kind = type(value)
    if kind is str:
        return normalize(value)
    if kind is float:
        return _number(int(value) if value.is_integer() else Decimal(repr(value)))
    if kind is list:
        return [canonical_value(item, normalize) for item in value]
    if kind is not dict:
        return value
    if FORM in value:
        return _canonical_form(value, normalize)
    return {normalize(key): canonical_value(item, normalize) for key, item in value.items()}


def _canonical_form(value: dict[str, Any], normalize: Callable[[str], str]) -> Any:
    form = value[FORM]
    if form == "items":
        pairs = [[canonical_value(key, normalize), canonical_value(item, normalize)] for key, item in value["value"]]
        return {FORM: form, "value": sorted(pairs, key=lambda pair: json.dumps(pair, sort_keys=True))}
    if form == "int":
        return _number(int(value["value"], 16))
    if form == "decimal":
        number = Decimal(value["value"])
        return _number(number) if number.is_finite() else {FORM: "float", "value": str(number).lower()}
    if form == "float":
        return {FORM: "float", "value": str(Decimal(value["value"])).lower()}
    if form == "datetime":
        return {FORM: form, "value": _in_utc(value["value"])}
    if form == "opaque" and len(value["text"]) < OPAQUE_TEXT_CHARACTERS and _ADDRESS.search(value["text"]):
        return {FORM: form, "type": value["type"], "text": _ADDRESS.sub("", value["text"])}
    return {key: item if key == FORM else canonical_value(item, normalize) for key, item in value.items()}


def _in_utc(text: str) -> str:
    moment = datetime.fromisoformat(text)
    try:
        return text if moment.tzinfo is None else moment.astimezone(UTC).isoformat()
    except OverflowError:  # on the first or last representable day
        return text


def _number(number: int | Decimal) -> Any:
    if isinstance(number, int):
        if number.bit_length() <= 1_000:
            return number
        return {FORM: "int", "value": hex(number)}
    if not number:
        return 0
    if number.adjusted() <= _INTEGER_DIGITS_MAX and number == number.to_integral_value():
        return _number(int(number))
    sign, digits, exponent = number.as_tuple()
    text = "".join(map(str, digits))
    stripped = text.rstrip("0") or "0"
    assert isinstance(exponent, int), "only finite numbers come here"
    power = exponent + len(text) - len(stripped)
    return {FORM: "number", "value": f"{'-' if sign else ''}{stripped.lstrip('0') or '0'}e{power}"}
