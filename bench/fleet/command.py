"""Run the same day of jobs with two programs that do not use amends, and with three that do.

Jobs arrive during eight hours of virtual time. Half are batch jobs, which save an order in PostgreSQL, take a payment,
update a REST resource, book a room and send an email. Half are chats, whose scripted model does one or two of those.
PostgreSQL is real, the other services are mocks, and amends runs in its sandbox.

The rates are assumed, not measured: 3% of runs fail, 0.5% are killed, 1% of answers are 429, and 0.5% of requests time
out, of which half land. Colleagues edit 3% of the orders and contacts. In an outage, the payment service answers half
of its requests with 503, and refuses the connections of the others. The hotel is sold out for 3% of the jobs that book,
so they fail permanently. 1% of batch jobs are delivered again 2 to 12 hours after their end.

In every column, the application uses idempotency keys and upserts, thinks for two seconds before each call and at the
end, and tries a call three times. A service answers a known key with its first answer, whatever the arguments. The
queue delivers a job up to 20 times under one id, over more than three hours. No operator acts.

  without   Only those keys and retries.
  careful   Also a table with each job's choice and progress, and a try/except that takes a failed job back.
  complete  amends with keys, probes and verify handlers. Batch jobs use retry_within, fail_on and remember_for.
  afresh    The same with remember_for alone, so each failed try is undone.
  tutorial  Like complete, but each tool declares only its undo and its refusals.

The services' books are read 26 hours after the last delivery. A job must have each of its effects once and for one
offer or, if the queue gave up on it, none. Colleagues' edits must remain. Neither an incident nor a dead letter excuses
wrong books. A job needs an operator if its books are wrong, it was possible but is not done, or it has an incident.

--situations assumes no rates. In each of its rows, the same thing happens to 30 jobs. Failures and kills are spread
evenly over a job's calls, and a killed clean-up loses the process that is about to send the refund.
"""

from __future__ import annotations

import argparse
import logging
import sys
import time
from dataclasses import replace

from amends.local.servers.postgres import start_postgres
from bench.fleet.day import COLUMNS, run_day
from bench.fleet.report import format_situation, format_table
from bench.fleet.scenario import CALM, Rates, Scenario
from bench.fleet.situations import SITUATIONS

COMPARED = ("without", "careful", "complete")
OUTAGES_MS = {"none": 0, "2m": 120_000, "1h": 3_600_000}


def main(arguments: list[str]) -> int:
    formatter = argparse.RawDescriptionHelpFormatter
    parser = argparse.ArgumentParser(prog="bench fleet", description=__doc__, formatter_class=formatter)
    parser.add_argument("--jobs", type=int, default=2_500)
    parser.add_argument("--seed", type=int, default=1)
    parser.add_argument("--outage", choices=OUTAGES_MS, default="none", help="how long the payment service is down")
    parser.add_argument("--calm", action="store_true", help="leave out all trouble but the outage")
    parser.add_argument("--differing", type=float, help="the share of retries that choose another offer (default: 0)")
    parser.add_argument("--killed", type=float, help="the share of runs that are killed, also with --calm")
    parser.add_argument("--cut-off", action="store_true", help="kill every first delivery after a call's effect")
    parser.add_argument("--only", choices=COLUMNS, nargs="+", default=list(COLUMNS), help="the columns to run")
    parser.add_argument("--situations", action="store_true", help="print the README's table instead")
    options = parser.parse_args(arguments)
    if options.jobs < 1:
        parser.error(f"--jobs must be at least 1, not {options.jobs}")
    shares = {name: share for name in ("differing", "killed") if (share := getattr(options, name)) is not None}
    for name, share in shares.items():
        if not 0 <= share <= 1:
            parser.error(f"--{name} must be between 0 and 1, not {share}")
    rates = replace(CALM if options.calm else Rates(), **shares)
    scenario = Scenario(options.jobs, options.seed, OUTAGES_MS[options.outage], rates, options.cut_off)
    logging.getLogger("amends").setLevel(logging.ERROR)  # the day's trouble causes hundreds of warnings
    verdicts = {}
    server = start_postgres()
    try:
        if options.situations:
            print("| Situation | Retries | Careful | amends |\n|---|---|---|---|")
            for title, situation in SITUATIONS.items():
                print(format_situation(title, [run_day(situation, column, server) for column in COMPARED]), flush=True)
            return 0
        for column in options.only:
            began_s = time.monotonic()
            verdicts[COLUMNS[column].title] = run_day(scenario, column, server)
            print(f"  {column}: {time.monotonic() - began_s:.0f} s", file=sys.stderr)
    finally:
        server.stop()
    print(f"{options.jobs:,} jobs, seed {options.seed}, outage: {options.outage}. Assumed: {rates}\n")
    print(format_table(verdicts, options.jobs))
    return 0
