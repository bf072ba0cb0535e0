"""Parses a file of workflow ids: one id on each line, or a table with a `workflow_id` column. No I/O.

A column named `id` is used only with a note, and any other never, because it may hold the ids of other workflows.

Spaces around an id are ignored. An id that really begins or ends with one has it spelt out, which also survives a
spreadsheet and an editor.
"""

from __future__ import annotations

import csv
import io
import re
from collections.abc import Iterator
from contextlib import suppress
from dataclasses import dataclass
from itertools import islice

from amends.schemas.inputs.text_files import UnreadableFileError, decode_text
from amends.schemas.text import format_count

ID_FILE_BYTES_MAX = 32 * 1024 * 1024
SPACES = " \t\r\n\u00a0\u200b\u202f\u3000\ufeff"

_HEADERS = ("workflowid", "workflowids", "workflow", "workflows", "id", "ids")  # the first that a row has is used
_HEADER_ROWS_MAX = 20
_DELIMITERS = ",;\t|"
_WORKBOOK_MARKS = (b"PK\x03\x04", b"\xd0\xcf\x11\xe0")
_SEPARATOR_LINE = re.compile(r'\A"?sep=(.)"?\n')  # Excel's way to name the delimiter
_FORMULA_GUARD = re.compile(r"(?:^|(?<=;))'(?=[\s\"]*[-+=@\uff0b\uff0d\uff1d\uff20])")  # as in the console's downloads
_SPELT_SPACE = re.compile(r"^\\u[0-9a-f]{4}|\\u[0-9a-f]{4}$")
_FENCE = re.compile(r"^[ \t]*(?:```|~~~).*", re.MULTILINE)  # around a list that was copied from Markdown
_TOTAL = re.compile(r"(?:grand |sub)?totals?:?(?: \d+)?", re.IGNORECASE)
_ROUNDED_NUMBER = re.compile(r"\d[.,]\d+E\+\d\d")

Row = tuple[int, list[str]]
"""A line number and the cells of the row that starts there."""


@dataclass(frozen=True, slots=True)
class IdList:
    """The distinct ids of a file, in its order. `notes` tell the operator what was ignored."""

    ids: tuple[str, ...]
    notes: tuple[str, ...] = ()


def parse_id_file(data: bytes, name: str) -> IdList:
    """Return the workflow ids in a file's contents. `name` is the file's name, for errors.

    Raises:
        UnreadableFileError: The file has no ids, or does not say which of its columns has them.
    """
    if len(data) > ID_FILE_BYTES_MAX:
        raise UnreadableFileError(name, f"is larger than {ID_FILE_BYTES_MAX} bytes")
    if data.startswith(_WORKBOOK_MARKS):
        raise UnreadableFileError(name, "is a workbook or an archive: save the sheet with the ids as CSV")
    # Excel's plain CSV is in a Windows code page. That matters only if an id is affected.
    text = _FENCE.sub("", decode_text(data, name, "replace"))
    if re.match(r'\s*(\[\s*["{]|\{\s*")', text):
        raise UnreadableFileError(name, "is JSON: write one workflow id on each line")
    cells, notes = _find_table(text, name) or (_read_single_column(text, name), [])
    for line, cell in cells:
        if "\ufffd" in cell:
            raise UnreadableFileError(name, f"is not UTF-8 text (line {line}): save it with the encoding UTF-8")
        if _ROUNDED_NUMBER.fullmatch(cell):
            raise UnreadableFileError(
                name, f"has a number that a spreadsheet has rounded (line {line}): format the ids as text"
            )
    if empty := [line for line, cell in cells if not cell]:
        notes.append(f"Ignored {format_count(len(empty), 'row')} without a workflow id, the first on line {empty[0]}.")
    if totals := [line for line, cell in cells if _TOTAL.fullmatch(cell)]:
        notes.append(f"Ignored {format_count(len(totals), 'row')} with a total, the first on line {totals[0]}.")
    given = [_unprotect(cell) for _, cell in cells if cell and not _TOTAL.fullmatch(cell)]
    ids = tuple(dict.fromkeys(given))
    if not ids:
        raise UnreadableFileError(name, "has no workflow ids")
    if len(ids) < len(given):
        notes.append(f"Ignored {format_count(len(given) - len(ids), 'repeated id')}.")
    return IdList(ids, tuple(notes))


def spell_outer_spaces(workflow_id: str) -> str:
    """Return an id as a file must have it, so that `parse_id_file` does not trim it."""
    return re.sub(rf"^[{SPACES}]|[{SPACES}]\Z", lambda space: f"\\u{ord(space[0]):04x}", workflow_id)


def _find_table(text: str, name: str) -> tuple[list[tuple[int, str]], list[str]] | None:
    """Return the id cells with their lines, and notes, if the text has a header row with several columns."""
    declared = _SEPARATOR_LINE.match(text)
    candidates = []
    for delimiter in declared[1] if declared else _DELIMITERS:
        with suppress(UnreadableFileError):  # quotes can be misplaced under the wrong delimiter
            for above, (_, row) in enumerate(islice(_read_rows(text, delimiter, name), _HEADER_ROWS_MAX)):
                if len(row) > 1 and (columns := _find_id_columns(row)):
                    candidates.append((above, -len(row), delimiter, row, columns))
                    break
    if not candidates:
        return None
    above, _, delimiter, header, columns = min(candidates)
    if len(columns) > 1:
        raise UnreadableFileError(name, f"has {len(columns)} columns named {header[columns[0]]}: keep one of them")
    cells = []
    for line, row in islice(_read_rows(text, delimiter, name), above + 1, None):
        if any(row[len(header) :]):  # an unquoted delimiter has shifted the columns
            raise UnreadableFileError(name, f"has more columns on line {line} than in its header row")
        if row != header:
            cells.append((line, row[columns[0]] if columns[0] < len(row) else ""))
    notes = [f"Ignored {format_count(above, 'row')} above the header row."] if above else []
    if not re.search("workflow", header[columns[0]], re.IGNORECASE):
        notes.append(f"The file has no column workflow_id, so its column {header[columns[0]]} was used. Check that.")
    return cells, notes


def _read_single_column(text: str, name: str) -> list[tuple[int, str]]:
    cells: list[tuple[int, str]] = []
    for line, raw in enumerate(_SEPARATOR_LINE.sub("\n", text).split("\n"), 1):
        cell = raw.strip(SPACES + _DELIMITERS)  # a spreadsheet also writes its empty columns
        if quoted := re.fullmatch(r'"((?:[^"]++|"")*+)"', cell):
            cell = quoted[1].replace('""', '"').strip(SPACES)
        elif re.search(r"[,;\t]", cell):
            raise UnreadableFileError(
                name,
                f"has several columns (line {line}) and no header row that names one of them workflow_id. Add that "
                "header, or write one id on each line, in double quotes if it contains a comma or a semicolon",
            )
        if cell and (cells or not _find_id_columns([cell])):
            cells.append((line, cell))
    return cells


def _read_rows(text: str, delimiter: str, name: str) -> Iterator[Row]:
    """Yield the rows that are not blank."""
    reader = csv.reader(
        io.StringIO(_SEPARATOR_LINE.sub("\n", text)), delimiter=delimiter, skipinitialspace=True, strict=True
    )
    line = 1
    try:
        for row in reader:
            if any(cells := [cell.strip(SPACES) for cell in row]):
                yield line, cells
            line = reader.line_num + 1
    except csv.Error:  # an unclosed quote would otherwise swallow the rows after it
        raise UnreadableFileError(name, f"is not valid CSV from line {line} on: check its double quotes") from None


def _find_id_columns(row: list[str]) -> list[int]:
    names = [re.sub(r"[\s_-]", "", cell).lower() for cell in row]
    wanted = next((header for header in _HEADERS if header in names), None)
    return [number for number, each in enumerate(names) if each == wanted]


def _unprotect(cell: str) -> str:
    """Remove what an export has added to keep the id from being read as a formula or a number, or trimmed."""
    text = re.fullmatch('="([^"]+)"', cell)
    plain = text[1] if text else _FORMULA_GUARD.sub("", cell)
    return _SPELT_SPACE.sub(lambda code: chr(int(code[0][2:], 16)), plain)
