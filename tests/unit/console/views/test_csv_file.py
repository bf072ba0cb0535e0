"""CSV files, and the periods of date filters."""

from __future__ import annotations

import csv
import io
from decimal import Decimal

import pytest

from amends.console.cli.output import show_csv
from amends.console.views.lists.csv_file import Cell, format_csv, format_csv_time
from amends.console.views.lists.period import InvalidFilterError, Period, format_time_field, parse_period

NOON_MS = 1_796_040_000_000  # 2026-11-30 12:00 UTC


def read_cells(*cells: Cell, delimiter: str = ",") -> list[str]:
    text = format_csv(["column"], [cells]).decode("utf-8-sig")
    return [cell for row in list(csv.reader(io.StringIO(text), delimiter=delimiter))[1:] for cell in row]


@pytest.mark.parametrize("delimiter", [",", ";", "\t"])
@pytest.mark.parametrize("start", ["", " ", "\t", "\r", "\n", "\u00a0", '"', "a;", 'a;"', "a,", 'a",', "a\n", "a\t"])
def test_text_never_becomes_a_formula_whichever_separator_is_assumed(start: str, delimiter: str) -> None:
    for formula in ("=1+1", "+1+1", "-1+1", "@SUM(A1)", "\uff1d1+1"):
        cells = read_cells(start + formula, start + formula, delimiter=delimiter)
        assert not [cell for cell in cells if cell.strip().startswith(formula[0])]


def test_numbers_stay_numbers_and_ordinary_text_is_unchanged() -> None:
    cells = read_cells(Decimal("-12.50"), Decimal("1E+3"), -3, None, True, 'order-1, "rush"', "-12.50")
    assert cells == ["-12.50", "1000", "-3", "", "true", 'order-1, "rush"', "'-12.50"]


def test_a_file_starts_with_a_byte_order_mark_and_holds_any_text() -> None:
    assert format_csv(["=x"], [["Zoë 東京 \ud800"]]) == "\ufeff'=x\r\nZoë 東京 \\ud800\r\n".encode()
    assert (format_csv_time(NOON_MS + 5), format_csv_time(None)) == ("2026-11-30 12:00:00", "")


def test_a_period_is_in_utc_unless_it_names_an_offset() -> None:
    assert parse_period("2026-11-30", "2026-11-30T14:00+02:00") == Period(NOON_MS - 12 * 3_600_000, NOON_MS)
    assert parse_period("", " ") == Period()
    fields = map(format_time_field, ("2026-11-30T14:00+02:00", "2026-11-30", "2026-11-30T12:00:07", "soon"))
    assert list(fields) == ["2026-11-30T12:00", "2026-11-30T00:00", "2026-11-30T12:00:07", ""]


@pytest.mark.parametrize(("since", "message"), [("30.11.2026", "is not a time"), ("2026-12-01", "must end after")])
def test_a_period_that_cannot_match_is_rejected(since: str, message: str) -> None:
    with pytest.raises(InvalidFilterError, match=message):
        parse_period(since, "2026-11-30")


def test_standard_output_has_no_byte_order_mark(capsysbinary):
    show_csv(["day"], [["Zoë"]])
    assert capsysbinary.readouterr().out == "day\r\nZoë\r\n".encode()
