"""Chooses the undos of a request that get a dry check. No I/O.

Suppose that a turn changes a seat from A to B, and then to C. Until its second call is undone, the first one seems to
have a conflict. A call is therefore not checked if a later call of the request may have built on it. There are three
exceptions:

- The transactions of one database are checked together.
- A REST object, a GitHub issue and a Slack message are checked, except for what the later calls have changed or added.
- A guard is always asked, and is told of the later calls on its record. Only it can tell an issue with the turn's own
  comment from a shipped order with the turn's own payment.

Every contract also gets a check that its undo is deployed, and takes the recorded arguments. A running job gets
none, because it would go on while a stopped compensator leaves that check unanswered.
"""

from __future__ import annotations

from collections import Counter, defaultdict
from collections.abc import Iterable

from msgspec.structs import replace

from amends.producers.undoing.calls import Call
from amends.producers.undoing.footprints import Footprint, LaterCalls
from amends.schemas.contract import COMPARE, PLAIN, POSTGRES_TRANSACTION, is_restorable
from amends.schemas.facts import StepEvent
from amends.schemas.rules.data_flow import list_values
from amends.schemas.rules.undo_requests import CallState, DryCheck

_REPLIES = {
    "github.issues.create": "github.comments.create",
    "github.pulls.create": "github.comments.create",
    "slack.messages.post": "slack.messages.post",
}
"""The ready-made contracts whose undos read `DryCheck.own_references`, each with the contract that adds one."""


def choose_checks(calls: list[Call], kept: DryCheck, *, has_open_job: bool) -> dict[str, dict[str, DryCheck]]:
    """Return the checks of each workflow that has any, by step."""
    prints = [Footprint(it.started, it.outcome) for it in calls if it.state is CallState.UNDOABLE]
    chosen = _choose_single_checks(prints)
    databases = defaultdict(list)
    for each in prints:
        if each.is_transaction:
            databases[each.step.input["database"]].append(each)
    only_restores = all(is_restorable(it.contract) and it.contract.restores != PLAIN for it in prints)
    may_be_put_back = only_restores and len(databases) == 1 and not has_open_job
    for first, *later in databases.values():
        chosen[first] = replace(
            chosen.get(first, DryCheck()),
            later_tags=tuple(it.step.input["tag"] for it in reversed(later)),
            kept_names=kept.kept_names,
            kept_tags=kept.kept_tags,
            has_other_services=may_be_put_back and not all(it.is_transaction for it in prints),
            may_be_put_back=may_be_put_back,
            asks_only_guards=False,
        )
    checks: dict[str, dict[str, DryCheck]] = defaultdict(dict)
    for each, check in chosen.items():
        checks[each.step.workflow_id][each.step.step_id] = check
    if not has_open_job:
        for call in _choose_for_deployment(calls):
            checks[call.started.workflow_id].setdefault(call.started.step_id, DryCheck(asks_only_deployment=True))
    return checks


def _choose_for_deployment(calls: list[Call]) -> Iterable[Call]:
    """Return the first call of each contract, and each call whose result lacks the arguments that a probe may find."""
    chosen: dict[object, Call] = {}
    for call in calls:
        if call.state is CallState.UNDOABLE and call.outcome and call.started.tool_name != POSTGRES_TRANSACTION:
            chosen.setdefault(call.started.step_id if call.why_unresolved else call.started.contract, call)
    return chosen.values()


def _choose_single_checks(prints: list[Footprint]) -> dict[Footprint, DryCheck]:
    """Return the checks of single calls."""
    checks = {}
    later = LaterCalls(prints)
    restoring = {it for it in prints if it.contract.restores != PLAIN}
    allowed_for: set[Footprint] = set()
    for each in prints:
        later.remove(each)
        if not (each.looks_first and each.is_known):
            continue
        has_no_own_value = each.is_new_record or each.step.rolled_back_to  # so no later capture can have seen one
        building = later.find_on_record(each) if has_no_own_value else later.find_building_on(each)
        if each in allowed_for and each.contract.restores == COMPARE:
            building &= restoring  # a guard overlooks this call's field, so only its own check can see an edit
        if each.is_transaction:  # the database's joint check sees all but its unlogged writes
            checks_undo = bool(each.step.input.get("unprotected"))
        else:  # a later call's write would look like a conflict
            checks_undo = not any(it.is_known for it in building)
        if each.has_guard:
            own = later.find_on_record(each)
            allowed_for |= own
            counts = Counter(it.step.tool_name for it in own)
            has_second_check = each.is_transaction or each.contract.restores == COMPARE
            checks[each] = DryCheck(
                undone_first=dict(sorted(counts.items())), asks_only_guards=has_second_check and not checks_undo
            )
        elif checks_undo:
            checks[each] = DryCheck()
        elif check := _allow_for(each, building, later):
            checks[each] = check
    return checks


def _allow_for(call: Footprint, building: set[Footprint], later: LaterCalls) -> DryCheck | None:
    """Return a check that overlooks what the later calls have done, or None if nothing would be left to judge."""
    if reply := _REPLIES.get(call.step.tool_name):
        are_replies = all(it.step.tool_name == reply for it in building)
        return DryCheck(own_references=len(later.find_naming(call))) if are_replies else None
    if not (call.is_new_record or call.changed_fields):
        return None
    fields: set[str] = set()
    references = 0
    for each in building:
        adds_one_object = each.is_new_record and not later.find_naming(each)
        if not (adds_one_object or each.changed_fields):
            return None
        if call.is_new_record and not _is_update_of(each, call):
            references += 1
        fields |= each.changed_fields
        if call.changed_fields and call.changed_fields <= fields:
            return None
    return DryCheck(own_fields=tuple(sorted(fields)), own_references=references)


def _is_update_of(call: Footprint, creation: Footprint) -> bool:
    has_same_kind = call.step.tool_name.rpartition(".")[0] == creation.step.tool_name.rpartition(".")[0]
    return has_same_kind and not creation.record_ids.isdisjoint(list_values(call.step.input.get("path")))


def is_relied_on(call: Call, kept: StepEvent) -> bool:
    """Return whether the undo of a call could harm a later one, which is to stay."""
    arguments = (call.outcome and call.outcome.undo_arguments) or call.started.undo_arguments
    has_same_undo = kept.tool_name == call.started.tool_name and kept.undo_arguments == arguments != b"{}"
    return has_same_undo or bool(LaterCalls([Footprint(kept)]).find_building_on(Footprint(call.started, call.outcome)))


def may_have_disturbed(newer: list[Call], checked: Call) -> bool:
    """Return whether the calls that a job has made during a dry check could explain what that has found."""
    earlier = Footprint(checked.started, checked.outcome)
    prints = [Footprint(it.started, it.outcome) for it in newer]
    later = LaterCalls(prints)
    if earlier.is_transaction:
        is_built_on = any(it.is_transaction for it in prints) or bool(later.find_naming(earlier))
    else:
        is_built_on = bool(later.find_building_on(earlier))
    return is_built_on or checked in newer
