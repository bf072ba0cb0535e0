"""What a request for an undo does in each situation."""

import pytest

from amends.producers.undoing.decisions import Action, Checked, Refusal, decide_after_checks, decide_before_checks
from amends.schemas.commands import Phase

BEFORE = {
    "a finished turn": ([Phase.SUCCEEDED], False, Action.CHECK),
    "a running job": ([Phase.RUNNING], False, Action.CHECK),
    "small talk": ([], False, Action.CONFIRM),
    "a second click during the rollback": ([Phase.TURNED], False, Action.CONFIRM),
    "a second click after it": ([Phase.COMPENSATED], True, Action.CONFIRM),
    "the newer turn is being undone": ([Phase.SUCCEEDED, Phase.TURNED], False, Action.FOLLOW),
    "the newer turn is undone": ([Phase.SUCCEEDED, Phase.COMPENSATED], False, Action.CHECK),
    "the model has built on the work": ([Phase.SUCCEEDED], True, Refusal("later")),
}
AFTER = {
    "nothing is in the way": (Checked(), Action.CONFIRM),
    "a service is down": (Checked(["unchecked"]), Refusal("unchecked")),
    "a colleague has also edited a record": (Checked(["unchecked", "changed"]), Refusal("changed")),
    "an undo is also refused for good": (Checked(["changed", "final"]), Refusal("final")),
    "another click has begun the rollback": (Checked(["changed"], has_other_tasks=True), Action.BEGIN_AGAIN),
    "another click has replaced the checks": (Checked(has_lost_checks=True, has_open_job=True), Action.BEGIN_AGAIN),
    "a probe has found another call": (Checked(has_other_calls=True), Action.BEGIN_AGAIN),
    "a job has made another call": (Checked(has_other_calls=True, has_open_job=True), Action.CONFIRM),
    "a job has ended": (Checked(has_other_tasks=True, has_open_job=True), Action.BEGIN_AGAIN),
    "a job has written the record again": (
        Checked(["changed"], has_other_calls=True, has_open_job=True, is_disturbed=True),
        Action.LET_JOB_WRITE,
    ),
}


@pytest.mark.parametrize(("phases", "is_relied_on", "decision"), BEFORE.values(), ids=BEFORE)
def test_before_the_dry_checks(phases, is_relied_on, decision):
    assert decide_before_checks(phases, is_relied_on=is_relied_on) == decision


@pytest.mark.parametrize(("checked", "decision"), AFTER.values(), ids=AFTER)
def test_after_the_dry_checks(checked, decision):
    assert decide_after_checks(checked) == decision
