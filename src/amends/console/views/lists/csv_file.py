"""Writes CSV files that are safe to open in a spreadsheet. No I/O."""

from __future__ import annotations

import csv
import io
import re
from collections.abc import Iterable, Sequence
from decimal import Decimal
from itertools import chain, repeat

from amends.console.views.times import format_timestamp
from amends.schemas.inputs.id_files import spell_outer_spaces
from amends.schemas.text import escape_line

Cell = str | int | float | Decimal | None

# Where the list separator is a semicolon, as in most of Europe, a spreadsheet also starts a cell after each semicolon.
_FORMULA_START = re.compile(r"(?:^|(?<=;))(?=[\s\"]*[-+=@\uff0b\uff0d\uff1d\uff20])")


def format_csv(columns: Sequence[str], rows: Iterable[Sequence[Cell]]) -> bytes:
    """Return a CSV file in UTF-8, with the byte order mark by which Excel recognises that encoding.

    Pass amounts as `Decimal`, so that they stay numbers. Text that a spreadsheet would run as a formula gets a leading
    apostrophe. Control characters are spelt out, so each row is one line.
    """
    file = io.StringIO()
    writer = csv.writer(file)
    writer.writerow(map(_format_cell, columns))
    writer.writerows(map(_format_cell, row, chain(columns, repeat(""))) for row in rows)
    return file.getvalue().encode("utf-8-sig")


def format_csv_time(at_ms: int | None) -> str:
    """Format a time in UTC so that spreadsheets read it as a date. End the name of its column in `_utc`."""
    return format_timestamp(at_ms).partition(".")[0]


def _format_cell(cell: Cell, column: str = "") -> str:
    match cell:
        case None:
            return ""
        case bool():
            return str(cell).lower()
        case Decimal():
            return f"{cell:f}"
        case int() | float():
            return str(cell)
        case _:
            if column == "workflow_id":  # a rewind can read the file back
                cell = spell_outer_spaces(cell)
            return _FORMULA_START.sub("'", escape_line(cell))
