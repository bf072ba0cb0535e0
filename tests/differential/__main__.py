"""Runs generated programs on one core, and prints each one that breaks a rule.

Programs move data, reuse idempotency keys and catch some errors. Requests and responses get lost, SDKs and programs
retry, and the agent is killed. A second actor works on the same objects before the workflow, during it and between its
undos, and sometimes makes the very same calls. `oracle.py` lists the exceptions to these rules:

- After a success, the state equals that of the same program without amends, apart from duplicates that amends
  prevented.
- After a rollback, what the second actor wrote or built on is intact, and no data has lost its last copy. Any other
  difference from "the workflow never ran" comes from a call that has an incident, waits behind one, or declares that
  residue.
- Without faults or a second actor, only a call that cannot be undone opens an incident, or one whose undo that call
  makes unsafe.

`make differential SEED=42 ARGS="--programs 1 --show"` prints one program and what each line changed.
"""

import argparse
import collections
import logging
import sys
import time

from tests.differential.check import check, report, shrink
from tests.differential.programs import generate
from tests.differential.runs import describe
from tests.differential.world import World


def main():
    parser = argparse.ArgumentParser(prog="python -m tests.differential", description=__doc__)
    parser.add_argument("seed", type=int, nargs="?", default=0, help="the first seed")
    parser.add_argument("--programs", type=int, default=sys.maxsize, help="stop after this many programs")
    parser.add_argument("--minutes", type=float, default=5, help="stop after this time")
    parser.add_argument("--family", action="append", help="run only programs that use this family of calls, such as s3")
    parser.add_argument("--no-shrink", action="store_true", help="print failing programs as they were generated")
    parser.add_argument("--show", action="store_true", help="also print the programs that pass")
    options = parser.parse_args()
    logging.disable(logging.ERROR)
    deadline, counts, seed = time.monotonic() + options.minutes * 60, collections.Counter(), options.seed
    with World() as world:
        while counts["programs"] < options.programs and time.monotonic() < deadline:
            program = generate(seed)
            if not options.family or set(options.family) & set(program.families):
                run, violations = check(world, program)
                counts.update(programs=1, rollbacks=run.ending is not None, incidents=len(run.incidents))
                counts.update(failures=int(bool(violations)))
                if violations:
                    found = (run, violations) if options.no_shrink else shrink(world, run, violations)
                    print(report(seed, *found), flush=True)
                elif options.show:
                    print(f"Seed {seed}:\n{describe(run)}\n", flush=True)
            seed += 1
    print(f"Seeds {options.seed} to {seed - 1}:", ", ".join(f"{count:d} {name}" for name, count in counts.items()))
    return int(counts["failures"] > 0)


if __name__ == "__main__":
    sys.exit(main())
