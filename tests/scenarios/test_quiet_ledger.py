"""An operator is paged although no further record advances the ledger's time."""

from contextlib import suppress

from amends.producers import workflow
from amends.testing import Sandbox
from amends.tools import compensable


def test_an_open_breaker_is_reported_during_a_long_backoff():
    @compensable("payments.charge")
    def charge(order: int) -> int:
        return order

    @charge.undo(arguments={"order": "output"}, refused_by=(PermissionError,), backoff="2h", backoff_cap="2h")
    def refund(order: int) -> None:
        raise PermissionError

    with Sandbox() as sandbox:
        for order in range(5):
            with suppress(KeyError), workflow(f"order-{order}", confirm_within="1s"):
                charge(order)
                raise KeyError
        sandbox.advance("20m")
        assert [each.kind for each in sandbox.incidents()] == ["breaker_open"]
