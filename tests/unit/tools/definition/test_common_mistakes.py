"""What a new user is told about common mistakes."""

from types import SimpleNamespace

import pytest
from langchain_core.tools import tool

from amends.producers.model import error_messages
from amends.testing import Sandbox
from amends.tools import ContractError, compensable, contract
from amends.tools.arguments.resource_keys import resource_digests
from amends.tools.contracts.catalog import Catalog
from amends.tools.overrides.from_data import contract_from


def test_a_handler_on_a_frameworks_tool_is_told_to_apply_that_decorator_later():
    with pytest.raises(ContractError, match=r"has no `.undo`.*`tools = \[tool\(book\)\]`"):  # noqa: PT012

        @tool("book_room")
        @compensable("hotel.book")
        def book():
            """Book."""

        cancelled = []

        @book.undo()
        def cancel():
            cancelled.append(1)


def test_a_name_that_is_bound_to_the_function_again_takes_a_handler():
    @tool
    @compensable("hotel.book")
    def book():
        """Book."""

    book = book.func

    @book.undo()
    def cancel(): ...

    assert book.tool.contract.undo is not None


def test_a_handler_on_the_function_inside_a_frameworks_tool_still_works():
    @tool
    @compensable("hotel.book")
    def book():
        """Book."""

    @book.func.undo()
    def cancel(): ...

    with Sandbox() as box, box.failing_workflow():
        book.invoke({})
    assert box.undone() == ["hotel.book"]


def test_a_decorator_above_a_frameworks_is_told_to_swap():
    with pytest.raises(ContractError, match=r"test_common_mistakes.py:\d+: .*StructuredTool.*Swap the decorators"):

        @compensable("hotel.book")
        @tool
        def book():
            """Book."""


@pytest.mark.parametrize(
    ("result", "fields"),
    [
        ({"room": 1, "booking_id": 2}, "booking_id, room"),
        ({"room": 1, "ada@example.com": 2, "sk_4eC39HqLyj": 3}, "room and 2 more"),
        ({"s3_key": 1, "line1": 2, "x" * 41: 3}, "line1, s3_key and 1 more"),
        (SimpleNamespace(booking_id=1, _token=2), "booking_id"),
    ],
)
def test_a_wrong_output_field_lists_the_fields_that_exist(result, fields, caplog):
    book = compensable("hotel.book")(lambda: result)
    book.undo(arguments={"booking": "output.id"})(lambda booking: None)
    with Sandbox() as box, box.failing_workflow():
        book()
    assert f"(its fields: {fields})" in caplog.text
    assert f"(its fields: {fields})" in repr(box.incidents())


DECLARATIONS = [
    lambda resources: compensable("a", resources=resources)(lambda name: None).tool.contract,
    lambda resources: contract("a", effect="irreversible", resources=resources).tool.contract,
    lambda resources: contract_from("a", {"effect": "irreversible", "resources": resources}),
    lambda resources: (
        Catalog([{"tools": {"a": {"effect": "irreversible", "resources": resources}}}]).resolve("a").contract
    ),
]


@pytest.mark.parametrize("declare", DECLARATIONS)
def test_every_kind_of_contract_takes_a_constant_resource_in_quotes(declare):
    named = resource_digests(declare(["input.name"]), {"name": "calendar"})
    assert resource_digests(declare(["'calendar'"]), {}) == named
    with pytest.raises(ContractError, match="For a constant, write \"'calendar'\""):
        declare(["calendar"])


@pytest.mark.parametrize("declare", DECLARATIONS)
@pytest.mark.parametrize("text", ["input..name", "output.id", "lenght(input.name)"])
def test_every_kind_of_contract_rejects_an_invalid_resource(declare, text):
    with pytest.raises(ContractError, match="resources"):
        declare([text])


@pytest.mark.parametrize("build", ["no_processor", "intent_not_processed", "resumed_during_rollback"])
def test_a_wait_for_the_processor_does_not_blame_kafka(build):
    assert "Kafka" not in str(getattr(error_messages, build)("w", 1000))
