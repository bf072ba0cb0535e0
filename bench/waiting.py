"""Count what waiting workflows cost during a payment service's outage of an hour, and when it returns.

Half of the workflows wait for a refund, and half for a probe of a charge that has lost its answer. They all fail as the
outage begins. amends runs in its sandbox, so there is one partition, and requests take no time.
"""

from __future__ import annotations

import argparse
import logging
from collections import Counter
from contextlib import suppress
from unittest.mock import patch

from amends.producers import workflow
from amends.testing import Sandbox
from amends.tools import KEY, Absent, Present, Step, compensable


class Payments:
    def __init__(self) -> None:
        self.charges: set[str] = set()
        self.requests: Counter[bool] = Counter()  # by whether the service was down
        self.is_down = True

    def reach(self) -> None:
        self.requests[self.is_down] += 1
        if self.is_down:
            raise ConnectionRefusedError


PAYMENTS = Payments()


@compensable("pay.charge", key_ttl="24h")
def charge(loses_answer: bool, *, key: str = KEY) -> dict[str, str]:
    PAYMENTS.charges.add(key)
    if loses_answer:
        raise TimeoutError
    return {"id": key}


@charge.undo(arguments={"id": "output.id"}, key_ttl="24h")
def refund(id: str, *, key: str = KEY) -> None:
    PAYMENTS.reach()
    PAYMENTS.charges.remove(id)


@charge.probe
def find_charge(step: Step) -> Present | Absent:
    PAYMENTS.reach()
    return Present({"id": step.key}, evidence=step.key) if step.key in PAYMENTS.charges else Absent()


def main(arguments: list[str]) -> int:
    parser = argparse.ArgumentParser(prog="bench waiting", description=__doc__)
    parser.add_argument("--workflows", type=int, default=10_000)
    count = parser.parse_args(arguments).workflows
    logging.getLogger("amends").setLevel(logging.ERROR)
    # Real time stands still, so that the counts do not depend on the machine's speed.
    with patch("amends.producers.execution.clock.elapsed_ms", lambda: 0), Sandbox() as sandbox:
        for number in range(count):
            with suppress(TimeoutError), workflow(f"order-{number}", confirm_within="1ms"):
                charge(loses_answer=number % 2 == 1)
                raise TimeoutError
        sandbox.advance("1h")
        agents_records = 4 * count  # the start and the end of each workflow, and of its call
        records = len(sandbox.events())
        print(f"During the outage: {PAYMENTS.requests[True]:,} requests, {records - agents_records:,} ledger records.")
        print(f"Open incidents: {', '.join(each.kind for each in sandbox.incidents())}.")
        PAYMENTS.is_down = False
        sandbox.advance("1h")
        print(f"After it: {PAYMENTS.requests[False]:,} requests, {len(sandbox.events()) - records:,} ledger records.")
        print(f"Left: {len(PAYMENTS.charges):,} charges, {len(sandbox.incidents()):,} incidents.")
    return 0
