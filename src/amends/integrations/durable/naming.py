"""The prefix that tells the amends workflows of one application on an engine from all others."""

from __future__ import annotations

import re


def build_prefix(engine: str, name: str) -> str:
    """Return the start of the application's workflow ids. Raises `ValueError` if `name` is invalid."""
    if not isinstance(name, str) or not re.fullmatch(r"[\w.-]{1,100}", name, re.ASCII):
        raise ValueError(f"name must be 1 to 100 letters, digits, dots, hyphens or underscores, not {name!r}")
    return f"{engine}/{name}/"
