"""An undo without a key gets no answer, and the agent then refunds the charge itself."""

from contextlib import suppress

from amends.producers import workflow
from amends.testing import Sandbox
from amends.tools import compensable


def test_an_operator_hears_of_both_refunds_and_the_customer_is_not_charged_again():
    statement = []

    @compensable("charge")
    def charge(order: str) -> None:
        statement.append("charge")

    @charge.undo(arguments={"order": "input.order"}, agent_tool="refund", idempotency="neither")
    def refund_without_answer(order: str) -> None:
        statement.append("refund by amends")
        raise TimeoutError

    @compensable("refund")
    def refund(order: str) -> None:
        statement.append("refund by the agent")

    @refund.undo(arguments={"order": "input.order"})
    def charge_again(order: str) -> None:
        statement.append("charge")

    with Sandbox() as sandbox:
        with suppress(ValueError), workflow("job") as wf:
            wf.savepoint("start")
            charge("order-12345")
            wf.undo_to("start")
            refund("order-12345")
            raise ValueError
        sandbox.advance("1h")
        assert statement == ["charge", "refund by amends", "refund by the agent"]
        assert [(each.kind, each.tool_name) for each in sandbox.incidents()] == [("contradiction", "charge")]
