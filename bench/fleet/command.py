"""Run the same day without amends, with the tutorial's contracts and with complete contracts.

Jobs arrive during eight hours of virtual time. Half are batch jobs, which save an order in PostgreSQL, take a payment,
update a REST resource, book a room and send an email. Half are chats, whose scripted model does one or two of those.
PostgreSQL is real, the other services are mocks, and amends runs in its sandbox.

The rates are assumed, not measured: 3% of runs fail, 0.5% are killed, 1% of answers are 429, and 0.5% of requests time
out, of which half land. Colleagues edit 3% of the orders and contacts. In an outage, the payment service answers half
of its requests with 503, and refuses the connections of the others. No job fails permanently.

In every column, the application uses idempotency keys and upserts, and tries a call three times. The queue delivers a
job up to ten times under one id, with 51 minutes of backoff in all. No operator acts.

The services' books are read 26 hours after the last delivery. A job must have each of its effects once or, if the queue
gave up on it, none. A wrong effect counts as reported if any incident of its job is open.
"""

from __future__ import annotations

import argparse
import logging
import sys
import time

from amends.local.servers.postgres import start_postgres
from bench.fleet.day import COLUMNS, run_day
from bench.fleet.report import format_table
from bench.fleet.scenario import Rates, Scenario

OUTAGES_MS = {"none": 0, "2m": 120_000, "1h": 3_600_000}
CALM = Rates(failed=0, killed=0, throttled=0, lost=0, edited=0)


def main(arguments: list[str]) -> int:
    formatter = argparse.RawDescriptionHelpFormatter
    parser = argparse.ArgumentParser(prog="bench fleet", description=__doc__, formatter_class=formatter)
    parser.add_argument("--jobs", type=int, default=2_500)
    parser.add_argument("--seed", type=int, default=1)
    parser.add_argument("--outage", choices=OUTAGES_MS, default="none", help="how long the payment service is down")
    parser.add_argument("--calm", action="store_true", help="leave out all trouble but the outage")
    parser.add_argument("--only", choices=COLUMNS, nargs="+", default=list(COLUMNS), help="the columns to run")
    options = parser.parse_args(arguments)
    if options.jobs < 1:
        parser.error(f"--jobs must be at least 1, not {options.jobs}")
    scenario = Scenario(options.jobs, options.seed, OUTAGES_MS[options.outage], CALM if options.calm else Rates())
    logging.getLogger("amends").setLevel(logging.ERROR)  # the day's trouble causes hundreds of warnings
    verdicts = {}
    server = start_postgres()
    try:
        for column in options.only:
            began_s = time.monotonic()
            verdicts[column] = run_day(scenario, column, server)
            print(f"  {column}: {time.monotonic() - began_s:.0f} s", file=sys.stderr)
    finally:
        server.stop()
    print(f"{options.jobs:,} jobs, seed {options.seed}, outage: {options.outage}. The rates of trouble are assumed.\n")
    print(format_table(verdicts, options.jobs))
    return 0
