"""An `agent_tool` call is matched only within its workflow, so one that may undo a child's call gets a warning."""

import pytest

from amends.producers import workflow
from amends.testing import Sandbox
from amends.tools import compensable, irreversible


@pytest.mark.parametrize("refunder", ["child", "parent", "sibling"])
def test_a_call_that_may_undo_the_call_of_a_child_is_warned_of(caplog, refunder):
    @compensable(f"{refunder}.charge")
    def charge(order: str) -> str:
        return order

    @charge.undo(arguments={"order": "output"}, agent_tool=f"{refunder}.refund")
    def undo_charge(order: str) -> None:
        pass

    @irreversible(f"{refunder}.refund")
    def refund(order: str) -> None:
        pass

    with Sandbox(), workflow("parent"):
        with workflow("child"):
            charge("order-1")
            if refunder == "child":
                refund("order-1")
        if refunder == "parent":
            refund("order-1")
        if refunder == "sibling":
            with workflow("sibling"):
                refund("order-1")
    assert ("may undo a call of the child workflow 'child'" in caplog.text) is (refunder != "child")
