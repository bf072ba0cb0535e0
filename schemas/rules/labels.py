"""Describes a call to a customer, from its contract's `label`, such as "a visit on {day}".

An argument that is named `output` or `captured` takes precedence over the result or the before-image.

A tool lends its label to its intercepted SQL and requests. That label reads the tool's result only in a chat, and only
if the result is under 16 KiB and the tool has no secret. If such a tool catches the refusal of its request, and has
changed nothing else, the notice says that it was not done.
"""

from __future__ import annotations

import re
from collections.abc import Mapping
from datetime import date, time
from numbers import Number
from typing import Any

from amends.schemas.attributes.calls import LABEL, OPEN_LABEL
from amends.schemas.text import valid_text

FIELD = re.compile(
    r"\{(?P<path>[\w.]+)(?:![rs])?(?::(?P<format>\|?[^{}|]*))?(?:\|(?P<fallback>(?:[^{}]|\{[^{}]*\})*))?\}"
)
_HUGE_WIDTH = re.compile(r"\d{3}")
_NO_BRACES = str.maketrans("{}", "()")
VALUE_CHARACTERS_MAX = 100


def fill_label(label: str, arguments: Mapping[str, Any], output: object = None, captured: object = None) -> str:
    """Fill in texts, numbers and dates. Anything else, such as the digest of a secret, gets the field's fallback."""

    def fill(field: re.Match[str]) -> str:
        value = _look_up({"output": output, "captured": captured, **arguments}, field["path"])
        if value is None:  # as in an undo's `arguments`
            value = _look_up({"input": arguments}, field["path"])
        if isinstance(value, str | Number | date | time):
            return valid_text(" ".join(_format(value, field["format"] or "").split())[:VALUE_CHARACTERS_MAX])
        return "…" if field["fallback"] is None else FIELD.sub(fill, field["fallback"])

    return FIELD.sub(fill, label)


def describe_label(label: str, arguments: Mapping[str, Any]) -> dict[str, str]:
    """Return the attributes by which a running tool gives its label to a call of its code."""

    def fill_argument(field: re.Match[str]) -> str:
        text = fill_label(field[0], arguments).translate(_NO_BRACES)  # a user's value must not become a field
        if field["path"].partition(".")[0] == "output":
            return field[0].partition("|")[0].removesuffix("}") + "|" + text + "}"
        return text

    attributes = {LABEL: fill_label(label, arguments)} if label else {}
    if "{output" in label and "output" not in arguments:
        attributes[OPEN_LABEL] = FIELD.sub(fill_argument, label)
    return attributes


def _look_up(value: object, path: str) -> object:
    for name in path.split("."):
        value = value.get(name) if isinstance(value, Mapping) else None
    return value


def _format(value: object, specification: str) -> str:
    """A model may have given a number as text, which is then shown as it is."""
    try:
        return str(value) if _HUGE_WIDTH.search(specification) else format(value, specification)
    except (ValueError, TypeError, OverflowError):
        return str(value)
