"""Large arguments and long jobs. Python's calls are counted, because a count is the same on every machine."""

import sys
from collections import Counter
from contextlib import contextmanager, suppress

import pytest

from amends.producers import workflow
from amends.schemas.payload.codec import decode_payload
from amends.testing import Sandbox
from amends.tools import KEY, compensable


@pytest.fixture
def sandbox():
    with Sandbox() as opened:
        yield opened


@pytest.fixture
def book():
    @compensable("shop.book", resources=["input.item"])
    def book(item: str, rows: object = None, returned: int = 0, key: str = KEY) -> dict:
        return {"id": f"booking_{item}", "rows": build_rows(returned)}

    @book.undo(arguments={"id": "output.id"})
    def cancel(id: str) -> None: ...

    return book


def build_rows(count):
    return [{"id": f"row_{number:08}", "name": "Ada", "cents": number} for number in range(count)]


@contextmanager
def counting_calls():
    counts = Counter()
    before = sys.getprofile()
    sys.setprofile(lambda frame, event, _: counts.update([frame.f_code.co_name] * (event == "call")))
    try:
        yield counts
    finally:
        sys.setprofile(before)


@pytest.mark.parametrize("large", [{"rows": build_rows(500)}, {"returned": 500}], ids=["input", "result"])
def test_a_call_visits_each_row_at_most_four_times(sandbox, book, large):
    with workflow("order"):
        book("first")
        with counting_calls() as small:
            book("second")
        with counting_calls() as counts:
            book("third", **large)
    assert counts.total() - small.total() < 5 * 500


def test_the_ledger_holds_the_rows_that_no_expression_reads(sandbox, book):
    with workflow("order"):
        book("lamp", build_rows(3), 2)
    started, succeeded = (each for each in sandbox.events() if getattr(each, "tool_name", "") == "shop.book")
    assert decode_payload(started.input_payload)["rows"] == build_rows(3)
    assert decode_payload(succeeded.output_payload)["rows"] == build_rows(2)


def test_a_retry_compares_each_call_with_few_kept_calls(sandbox, book):
    def book_all():
        for number in range(40):
            book(f"item-{number}")

    with suppress(KeyError), workflow("batch", retry_within="30m"):
        book_all()
        raise KeyError
    with workflow("batch", retry_within="30m"), counting_calls() as counts:
        book_all()
    assert 0 < counts["is_same_item"] <= 2 * 40
