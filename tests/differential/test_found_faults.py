"""Programs with which the generator has found faults, written out so that they outlast changes to the generator."""

import pytest
from tests.differential.check import check
from tests.differential.oracle import WORK_HARMED
from tests.differential.programs import PROGRAM, SDK, Action, Program, generate, parse_lines
from tests.differential.runs import describe
from tests.differential.vendors.base import LOSE_REQUEST, LOSE_RESPONSE
from tests.differential.vendors.catalog import FAMILIES

from amends.integrations.catalog.edits import Edit


def act(family, start, seed=1, **options):
    """Return an action for the family's first call that contains the text `start`."""
    found = FAMILIES[family]
    return Action(parse_lines(found, next(e for e in (*found.calls, *found.foreign) if start in e)), seed, **options)


def run_cleanly(world, program):
    run, violations = check(world, program)
    assert violations == [], describe(run)
    return run


@pytest.mark.parametrize(
    ("family", "overwrite", "store"),
    [
        ("messages", "messages.update", "messages.post"),
        ("billing", "customers.update", "customers.create"),
        ("branches", "refs.delete", "refs.create"),
    ],
)
def test_an_overwrite_that_can_be_restored_withholds_no_later_undo(world, family, overwrite, store):
    run = run_cleanly(world, Program((act(family, overwrite), act(family, store, 5))))
    assert [bool(call.changes) for call in run.calls[:2]] == [True, True]
    assert run.incidents == []


@pytest.mark.parametrize("retried_by", [SDK, PROGRAM])
@pytest.mark.parametrize("fault", [LOSE_REQUEST, LOSE_RESPONSE])
def test_an_equal_capture_does_not_hide_the_effect_of_a_first_try(world, fault, retried_by):
    run_cleanly(world, Program((act("messages", "messages.schedule", fault=fault, retried_by=retried_by),)))


@pytest.mark.parametrize(
    ("family", "update", "ending"),
    [("billing", "{'cancel_at_period_end'", "customers.delete"), ("payments", "{'amount': $amount}", "intents.cancel")],
)
def test_an_update_of_an_object_that_others_have_ended_leaves_a_declared_residue(world, family, update, ending):
    run = run_cleanly(world, Program((act(family, update, 5), act(family, ending, is_agent=False))))
    assert [bool(call.changes) for call in run.calls] == [True, True]
    assert run.incidents == []


def test_a_success_with_a_duplicate_from_the_sdk_is_kept_and_reported(world):
    action = act("issues", "issues.create", fault=LOSE_RESPONSE, retried_by=SDK)
    run = run_cleanly(world, Program((action,), fails=False))
    assert [each.tool_name for each in run.incidents] == ["github.issues.create"]


def test_a_comment_that_is_rewritten_after_a_lost_response_is_reported(world):
    comment = act("issues", "comments.create", 6658, fault=LOSE_RESPONSE, is_caught=True)
    run = run_cleanly(
        world, Program((comment, act("issues", "comments.update", 207, is_agent=False, is_colleague=True)))
    )
    assert [each.kind for each in run.incidents] == ["unknown"]


def test_the_oracle_requires_that_a_value_which_the_second_actor_put_back_is_kept(world, monkeypatch):
    first, second = (act("issues", "edit(body=", seed) for seed in (1, 2))
    program = Program((first, second, act("issues", "edit(body=", 1, is_agent=False)))
    assert [each.kind for each in run_cleanly(world, program).incidents] == ["changed_since"]
    monkeypatch.setattr(Edit, "_find_reverted", lambda *_: [])
    assert [each.rule for each in check(world, program)[1]] == [WORK_HARMED]


def test_a_label_that_a_later_call_removed_before_the_probe_is_removed_or_reported(world):
    run = run_cleanly(world, generate(40265))
    is_left = any("label.b" in fields for fields in run.state.values())
    # The probe can resolve the call only if it is asked again after the later call's undo.
    assert not is_left or any(each.kind == "unknown" and "add_labels" in each.summary for each in run.incidents)
