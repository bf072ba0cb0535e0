"""Compare the agent's CPU for a call with 1 kB of nested input and 2 kB of nested output to that for the jobs' call.

    python -m bench.scale.payload_cost [--rounds 15]

Both kinds of call run in workflows of ten steps, without Kafka and in alternating rounds. Each call has ids of its own,
and its data is built before the clock starts.
"""

from __future__ import annotations

import argparse
import asyncio
import itertools
import json
import statistics
import time
from collections.abc import Awaitable, Callable
from functools import partial
from typing import Any

from amends.producers import Runtime, workflow
from amends.producers.settings import ProducerSettings
from amends.tools import compensable
from bench.scale.in_process import LEASE, RecordingLedger
from bench.tools import LANE, step

WORKFLOWS, STEPS = 10, 10
_numbers = itertools.count(1_000_000)
_responses: dict[str, dict[str, Any]] = {}


@compensable("bench.order")
async def place_order(reference: str, customer: dict[str, Any], items: list[dict[str, Any]]) -> dict[str, Any]:
    await asyncio.sleep(0)
    return _responses.pop(reference)


@place_order.undo(arguments={"id": "output.id"}, idempotency="natural", commutes=True, lane=LANE)
async def cancel_order(id: str) -> None: ...


def build_order() -> tuple[dict[str, Any], dict[str, Any]]:
    """Return a new order's arguments and the service's response."""
    number = next(_numbers)
    address = {"street": "12 Harbour Street", "city": "Bristol", "postcode": "BS1 4RN", "country": "GB"}
    customer = {"id": f"cus_{number}", "name": "Ada Lovelace", "email": f"ada{number}@example.com", "address": address}
    items = [
        {
            "sku": f"SKU-{1000 + at}",
            "title": "A mug with a blue handle",
            "quantity": at + 1,
            "cents": 1250,
            "gift": False,
        }
        for at in range(8)
    ]
    tax = {"rate": 0.2, "cents": 250}
    lines = [
        {"id": f"li_{number}_{at}", **item, "state": "reserved", "warehouse": "Avonmouth", "tax": dict(tax)}
        for at, item in enumerate(items)
    ]
    response = {"id": f"ord_{number}", "created_at": "2026-01-05T09:30:00Z", "customer": customer, "lines": lines}
    response |= {"state": "confirmed", "note": "Leave the parcel with a neighbour if there is no answer. " * 4}
    return {"reference": f"cart-{number}", "customer": customer, "items": items}, response


def _prepare_order() -> Callable[[], Awaitable[object]]:
    arguments, response = build_order()
    _responses[arguments["reference"]] = response
    return partial(place_order, **arguments)


async def _time_calls_us(runtime: Runtime, calls: list[Callable[[], Awaitable[object]]]) -> float:
    began = time.process_time()
    for first in range(0, len(calls), STEPS):
        async with workflow(f"order-{next(_numbers)}", agent="bench", lease=LEASE, runtime=runtime):
            for call in calls[first : first + STEPS]:
                await call()
    return 1e6 * (time.process_time() - began) / len(calls)


async def measure(rounds: int) -> list[tuple[float, float]]:
    """Return the CPU microseconds of a trivial and of a nested call, for each round after one that warms up."""
    ledger = RecordingLedger()
    runtime, pairs = Runtime(ProducerSettings(), ledger), []
    for _ in range(rounds + 1):
        trivial = await _time_calls_us(runtime, [partial(step, at % STEPS) for at in range(WORKFLOWS * STEPS)])
        pairs.append((trivial, await _time_calls_us(runtime, [_prepare_order() for _ in range(WORKFLOWS * STEPS)])))
        ledger.take()
    runtime.close()
    return pairs[1:]


def main() -> None:
    parser = argparse.ArgumentParser(description=__doc__, formatter_class=argparse.RawDescriptionHelpFormatter)
    parser.add_argument("--rounds", type=int, default=15)
    pairs = asyncio.run(measure(parser.parse_args().rounds))
    input_bytes, output_bytes = (len(json.dumps(each, separators=(",", ":"))) for each in build_order())
    trivial, nested = map(statistics.median, zip(*pairs, strict=True))
    print(f"trivial call: {trivial:.0f} µs; with {input_bytes} bytes in and {output_bytes} out: {nested:.0f} µs")
    print(f"median ratio: {statistics.median(nested / trivial for trivial, nested in pairs):.2f}")


if __name__ == "__main__":
    main()
