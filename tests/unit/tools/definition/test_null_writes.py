"""When a null from `writes` is the value that a call has written."""

from contextlib import suppress

import pytest

from amends.testing import AgentKilled, Sandbox
from amends.tools import reversible


def declare(function, ticket, writes):
    tool = reversible("desk.assign")(function)

    @tool.capture(writes=writes)
    def read() -> str | None:
        return ticket["owner"]

    @tool.restore(arguments={"owner": "captured"})
    def put_back(owner: str) -> None:
        ticket["owner"] = owner

    return tool


def roll_back(tool, *arguments, is_killed):
    with Sandbox() as box:
        if is_killed:
            box.kill_in(tool)
        with suppress(AgentKilled), box.failing_workflow():
            tool(*arguments)
        box.advance("15m")
        return [each.kind for each in box.incidents()]


@pytest.mark.parametrize("is_killed", [False, True])
@pytest.mark.parametrize("writes", ["`null`", "input.owner"])
def test_a_cleared_value_is_restored_without_an_operator(writes, is_killed):
    ticket = {"owner": "Ada"}

    def assign(owner: str | None) -> None:
        ticket["owner"] = owner

    assert roll_back(declare(assign, ticket, writes), None, is_killed=is_killed) == []
    assert ticket == {"owner": "Ada"}


def test_a_default_that_the_service_stores_for_none_is_restored():
    ticket = {"owner": "Ada"}

    def assign(owner: str | None) -> None:
        ticket["owner"] = owner or "triage"

    assert roll_back(declare(assign, ticket, "input.owner"), None, is_killed=False) == []
    assert ticket == {"owner": "Ada"}


def test_an_omitted_argument_does_not_claim_a_value_that_a_colleague_has_cleared():
    ticket = {"owner": "Ada"}

    def assign(owner: str | None = None) -> None:
        ticket["owner"] = None  # a colleague does this during the call, which sends no owner

    assert roll_back(declare(assign, ticket, "input.owner"), is_killed=True) == ["changed_since"]
    assert ticket == {"owner": None}
