"""Runs a program, judges it, and shrinks it if it breaks a rule."""

from tests.differential.oracle import find_prevented_duplicates, judge_interruption, judge_rollback, judge_success
from tests.differential.programs import simplify
from tests.differential.runs import PlannedError, Run, describe


def check(world, program):
    """Return a program's run with amends, and its violations."""
    run = Run(world, program).with_amends()

    def run_plainly():
        return Run(world, program).without_amends(find_prevented_duplicates(run))

    if run.ending is None:
        return run, list(judge_success(run, run_plainly()))
    violations = list(judge_rollback(run))
    if program.is_undisturbed and not isinstance(run.ending, PlannedError):
        violations += judge_interruption(run, run_plainly())
    return run, violations


def shrink(world, run, violations):
    """Return the run and the violations of the simplest program found that breaks the same rule."""
    rule = violations[0].rule
    while True:
        attempts = (check(world, each) for each in simplify(run.program) if each.body)
        smaller = next((each for each in attempts if any(found.rule == rule for found in each[1])), None)
        if smaller is None:
            return run, violations
        run, violations = smaller


def report(seed, run, violations):
    """Return the text that describes a failing seed."""
    broken = "\n".join(f"  {each.rule}: {each.text}" for each in violations)
    return f"Seed {seed} (python -m tests.differential {seed} --programs 1):\n{broken}\n\n{describe(run)}\n"
