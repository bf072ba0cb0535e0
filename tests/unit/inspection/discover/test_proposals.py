"""Which undo and which arguments names and schemas suggest."""

import pytest

from amends.inspection.discover.model import FoundTool, McpTool
from amends.inspection.discover.proposals import propose
from amends.inspection.discover.schemas import read_schema


def fields(names):
    return read_schema({"properties": {name: {"type": "string"} for name in names.split()}, "required": names.split()})


def tool(name, takes="", gives=""):
    return FoundTool(name, McpTool("shop"), fields(takes), fields(gives))


def proposal(first, *others):
    return next((each for each in propose([first, *others]).proposals if each.name == first.name), None)


@pytest.mark.parametrize(
    ("name", "undo"),
    [
        ("createIssue", "deleteIssue"),
        ("github_create_issue", "github_close_issue"),
        ("order_create", "order_cancel"),
        ("place-order", "cancel-order"),
        ("book_flight", "cancel_booking"),
        ("create_entities", "delete_entity"),
        ("add_to_cart", "remove_from_cart"),
        ("charge_card", "refund_charge"),
        ("lock_door", "unlock_door"),
    ],
)
def test_opposite_names(name, undo):
    found = proposal(tool(name, gives="id"), tool(undo, "id"), tool("delete_user", "id"))
    assert found.contract["undo"]["mcp"] == {"tool": undo, "arguments": {"id": "{output.id}"}}


@pytest.mark.parametrize(
    ("takes", "gives", "needs", "sources"),
    [
        ("title", "id", "issue_id", ["output.id"]),
        ("title", "issueId", "issue_id", ["output.issueId"]),
        ("repo title", "id number", "repo issue_number", ["input.repo", "output.number"]),
        ("id", "id", "id", ["output.id"]),
        ("project_id", "id", "project_id issue_id", ["input.project_id", "output.id"]),
        ("idempotency_key", "id", "id idempotency_key", ["output.id", "key"]),
    ],
)
def test_argument_mappings(takes, gives, needs, sources):
    found = proposal(tool("create_issue", takes, gives), tool("delete_issue", needs))
    assert list(found.contract["undo"]["mcp"]["arguments"].values()) == [f"{{{each}}}" for each in sources]


@pytest.mark.parametrize(
    "tools",
    [
        [tool("create_issue", gives="id"), tool("delete_project", "id")],
        [tool("create_issue", gives="id"), tool("delete_all_issues")],
        [tool("create_issue", gives="id"), tool("delete_issue", "project_id")],
        [tool("create_issue", gives="url"), tool("delete_issue", "issue_id")],
        [tool("book_flight", gives="id"), tool("cancel_booking", "id"), tool("cancel_order", "id")],
        [tool("book_flight", gives="id"), tool("cancel_hotel_booking", "id")],
        [tool("get_or_create_user")],
        [tool("check_out")],
        [tool("search_replace")],
        [tool("list_create")],
        [tool("create_issue", gives="id"), tool("delete_issue", "issue_number")],
    ],
)
def test_doubtful_cases_get_no_proposal(tools):
    assert proposal(*tools) is None


def test_a_field_that_no_schema_confirms_is_marked():
    found = proposal(tool("create_issue"), tool("delete_issue", "issue_id"))
    assert "No schema says that create_issue has output.issue_id" in found.to_check[0]


@pytest.mark.parametrize("name", ["list_orders", "list_open_issues", "getCharge"])
def test_a_noun_that_is_also_a_verb_does_not_hide_a_read(name):
    assert proposal(tool(name)).contract == {"effect": "read_only"}
