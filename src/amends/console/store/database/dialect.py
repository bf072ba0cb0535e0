"""Translates the console's SQL for PostgreSQL. No I/O. `base.py` says what a statement may contain."""

from __future__ import annotations

import functools
import itertools
import re

_REWRITES = [
    (re.compile(pattern), replacement)
    for pattern, replacement in (
        (r" INDEXED BY \w+| WITHOUT ROWID|(?<=[\s(])\+(?=[a-z])", ""),
        (r"\bCROSS JOIN(?= \w+( \w+)? (ON|USING)\b)", "JOIN"),
        (r"\boffset\b", '"offset"'),
        (r"\bjson_each\(", "json_array_elements_text("),
        (r"\bINT\b", "BIGINT"),
        (r"\bBLOB\b", "BYTEA"),
        (r"(?<!AS )\bTEXT\b", 'TEXT COLLATE "C"'),  # prefix searches and cursors need the order of code points
    )
]
_PARAMETER = re.compile(r"\?(\d*)")


@functools.lru_cache(maxsize=1_000)
def translate(sql: str) -> str:
    """Return a statement as PostgreSQL expects it. Its string literals must not match any of the rewrites."""
    for pattern, replacement in _REWRITES:
        sql = pattern.sub(replacement, sql)
    numbers = itertools.count(1)
    return _PARAMETER.sub(lambda found: f"${found[1] or next(numbers)}", sql)
