"""A paused workflow is resumed, and calls a tool with other arguments than before."""

import asyncio
from concurrent.futures import ThreadPoolExecutor
from contextlib import asynccontextmanager
from contextvars import copy_context

import pytest

from amends.producers import workflow
from amends.testing import Sandbox
from amends.tools import compensable

DOUBLED = ["duplicate_effect"]


@pytest.fixture(params=[("input.order",), ()])
def book(request):
    @compensable("book", resources=request.param)
    def book(order: int, slot: str) -> None: ...

    book.undo(idempotency="natural", commutes=True)(lambda: None)
    return book


def list_incidents(*scopes):
    """Run each function in a scope of one workflow, and pause after all but the last."""
    with Sandbox() as sandbox:
        for number, work in enumerate(scopes, 1):
            with workflow("flow", on_existing="resume") as opened:
                work()
                if number < len(scopes):
                    opened.pause("approval")
        sandbox.advance("15m")
        return [each.kind for each in sandbox.incidents()]


def from_one_line(book, *scopes):
    return [lambda calls=calls: [book(*each) for each in calls] for calls in scopes]


@pytest.mark.parametrize(
    ("scopes", "expected"),
    [
        ([[(7, "Monday")], [(7, "Tuesday")]], DOUBLED),
        ([[(7, "Monday")], [(7, "Tuesday")], [(7, "Tuesday")]], DOUBLED),
        ([[(7, "Monday")], [(7, "Tuesday")], [(7, "Friday")]], DOUBLED),
        ([[(7, "Monday")], [(7, "Monday")]], []),
        ([[(7, "Monday")], [(7, "Tuesday"), (7, "Monday")]], []),
        ([[(7, "Monday")], [(8, "Monday")], [(9, "Monday")]], []),  # the next item
        ([[(7, "Monday")], [(7, "Tuesday")], []], []),  # a cart and its checkout
        ([[(7, "Monday"), (7, "Tuesday")], [(7, "Friday")]], []),  # the last page of a batch
        ([[(7, "Monday")], [(7, "Tuesday"), (7, "Friday")]], []),
    ],
)
def test_a_line_that_books_again_is_reported(book, scopes, expected):
    assert list_incidents(*from_one_line(book, *scopes)) == expected


def test_another_line_may_pay_the_rest_through_the_same_function(book):
    def pay(part):
        book(7, part)

    def go_on(has_deposit):
        if has_deposit:
            pay("rest")
        else:
            pay("deposit")

    assert list_incidents(*(lambda each=each: go_on(each) for each in (False, True))) == []


def test_the_lines_of_a_pools_threads_say_nothing(book):
    def pay(part):
        with ThreadPoolExecutor() as pool:
            pool.submit(copy_context().run, book, 7, part).result()

    assert list_incidents(lambda: pay("deposit"), lambda: pay("rest")) == []


def test_calls_with_ids_of_their_own_are_meant(book):
    assert list_incidents(*(lambda day=day: book.options(call_id=day)(7, day) for day in ("Mon", "Tue"))) == []


def test_it_does_not_matter_who_resumes_the_workflow():
    @compensable("book")
    async def book(order: int, slot: str) -> None: ...

    book.undo(idempotency="natural", commutes=True)(lambda: None)

    @asynccontextmanager
    async def open_order():
        async with workflow("flow", on_existing="resume") as opened:
            yield opened

    async def order(slot, is_approved):
        async with open_order() as opened:
            await book(7, slot)
            if not is_approved:
                opened.pause("approval")

    async def on_approval():
        await order("Tuesday", True)

    with Sandbox() as sandbox:
        asyncio.run(order("Monday", False))
        asyncio.run(on_approval())
        assert [each.kind for each in sandbox.incidents()] == DOUBLED
