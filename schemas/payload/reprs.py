"""Remove the reprs of opaque objects from a value that is about to be recorded.

A repr may show a secret: a payment's client secret, a client's token, a row's password. It stays in the agent's memory,
where it feeds the digest by which a repeated call is recognized, as it did in release 0.2.0.
"""

from __future__ import annotations

import re
from typing import Any

from amends.schemas.payload.placeholders import FORM

_HARMLESS = re.compile(
    r"\((?:refers to itself|nested deeper than \d+|could not be read: \w+)\)"  # why a container is opaque
    r"|Secret\w*\(b?'(?:\*{10})?'\)\Z"  # pydantic's mask, which is part of the digest of an approved call
)


def without_reprs(value: Any) -> Any:
    """Return a copy of a JSON form in which opaque objects keep only their type, digest and amends' own remarks."""
    if type(value) is list:
        return [without_reprs(item) for item in value]
    if type(value) is not dict:
        return value
    if value.get(FORM) == "opaque":
        harmless = _HARMLESS.match(str(value["text"]))
        return {**value, "text": harmless[0] if harmless else ""}
    return {key: without_reprs(item) for key, item in value.items()}
