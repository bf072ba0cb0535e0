"""Describes a call to a customer, from its contract's `label`, such as "a visit on {day}"."""

from __future__ import annotations

import re
from collections.abc import Mapping
from datetime import date, time
from numbers import Number
from typing import Any

LABEL = "label"
"""Attribute of a contract. In a STARTED, it is the filled label of the tool whose code has made the call."""
FIELD = re.compile(r"\{([\w.]+)\}")
VALUE_CHARACTERS_MAX = 100


def fill_label(label: str, arguments: Mapping[str, Any]) -> str:
    """Fill in texts, numbers and dates. Anything else, such as the digest of a secret, is left out."""

    def fill(field: re.Match[str]) -> str:
        value: object = arguments
        for name in field[1].split("."):
            value = value.get(name) if isinstance(value, Mapping) else None
        is_plain = isinstance(value, str | Number | date | time)
        return " ".join(str(value).split())[:VALUE_CHARACTERS_MAX] if is_plain else "…"

    return FIELD.sub(fill, label)
