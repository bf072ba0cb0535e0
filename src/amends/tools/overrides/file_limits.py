"""The limits of a contract file, which bound the time and memory that reading it takes.

The file is YAML or JSON, in UTF-8 or in UTF-16 with a byte order mark. A name that ends in `.json` must hold JSON.
Aliases and `<<` work. With aliases expanded, a file may have 4 MiB, 250,000 keys and values, and 64 levels of nesting.
One tool's entry may have 32 KiB.
"""

from __future__ import annotations

import math
from decimal import Decimal

FILE_BYTES_MAX = 4 << 20
"""The size limit of the file, and of its text once aliases are expanded."""

VALUES_MAX = 250_000
"""The limit on keys and values, once aliases are expanded."""

DEPTH_MAX = 64
DIGITS_MAX = 100

TOO_DEEP = f"values are nested more than {DEPTH_MAX} levels deep"


class LineError(ValueError):
    """A line of a contract file is wrong. Lines count from 1."""

    def __init__(self, line: int, message: str) -> None:
        super().__init__(message)
        self.line = line


def exact_number(text: str, line: int) -> int | float:
    """Return the number that `text` spells. Raises LineError if a request would carry another value."""
    if len(text) <= DIGITS_MAX:
        if text.lstrip("+-").isdecimal():
            return int(text)
        number = float(text)
        try:
            if math.isfinite(number) and Decimal(repr(number)) == Decimal(text):
                return number
        except ArithmeticError:  # an exponent beyond Decimal's range
            pass
    raise LineError(line, f"{text[:40]} cannot be kept exactly as a number; put it in quotes")
