"""Runs generated programs on one core, and prints each one that breaks a rule."""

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
