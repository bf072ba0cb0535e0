"""A batch that no single try can finish gets further with each try, because finished tools are not sent again."""

from contextlib import suppress

import pytest

import amends


@pytest.mark.parametrize(
    ("is_failing", "tries"),
    [(lambda request, in_try: in_try > 30, 2), (lambda request, in_try: request % 12 == 0, 5)],
    ids=["time for 30 calls", "flaky service"],
)
def test_a_long_batch_finishes_and_nobody_is_refunded(is_failing, tries):
    requests = []  # for each try, the customers
    answered = []
    refunded = []

    @amends.compensable("bank.charge", resources=["input.customer"], key_ttl="24h")
    def charge(customer: int, key: str = amends.KEY) -> None:
        requests[-1].append(customer)
        if is_failing(sum(map(len, requests)), len(requests[-1])):
            raise TimeoutError
        answered.append(customer)

    @charge.undo(arguments={"customer": "input.customer"}, key_ttl="24h")
    def refund(customer: int, key: str = amends.KEY) -> None:
        refunded.append(customer)

    @charge.probe
    def find(step: amends.Step):
        return amends.Present(None, evidence=step.key) if step.input["customer"] in answered else amends.Absent()

    @amends.job("billing-{month}")
    def bill(month: str) -> None:
        requests.append([])
        for customer in range(50):
            charge(customer)

    with amends.Sandbox() as sandbox:
        for _ in range(tries - 1):
            with suppress(TimeoutError):
                bill("may")
            sandbox.advance("10s")
        bill("may")
        sandbox.advance("3h")
        assert (len(requests), answered, refunded, sandbox.incidents()) == (tries, list(range(50)), [], [])
