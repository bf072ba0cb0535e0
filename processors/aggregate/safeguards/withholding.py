"""Hand a due undo to an operator if it could do harm, and make it due again once it could not.

The `undo_withheld` incident names one `Danger`. A forced retry overrules that danger for good, and no other. An attempt
that has already started is not cancelled.
"""

from __future__ import annotations

from amends.processors.aggregate.safeguards.last_copies import find_destroyer
from amends.processors.aggregate.safeguards.later_writes import find_later_writer
from amends.processors.aggregate.safeguards.same_undo import Sharing, find_sharing
from amends.processors.aggregate.view import WorkflowView
from amends.processors.model.state.base import truncate_text
from amends.processors.model.state.step import PRESENT, Step
from amends.processors.model.state.undo import UNDO_DEAD, UNDO_DUE, UNDO_NOTHING, Danger, Undo
from amends.processors.model.step_queries import call_status, find_open_incident, is_doubted_refusal
from amends.processors.steps.call_attempts import without_incident
from amends.processors.steps.undo_attempts import close_undo_incidents, with_undo_dead
from amends.schemas._record import replace
from amends.schemas.contract import Contract, find_reads
from amends.schemas.facts import Origin
from amends.schemas.later_updates import NO_WARNINGS
from amends.schemas.rules.incident_decisions import UNDO_WITHHELD


def guard_undo(workflow: WorkflowView, step: Step, contract: Contract | None, offset: int, at_ms: int) -> Step:
    """Return an outstanding step with its undo withheld, released or closed, as the safeguards require."""
    undo = step.undo
    if undo is None or not (undo.state is UNDO_DUE or is_withheld(step)):
        return step
    may_share = step.generated_id and not (undo.started or undo.edit.by)
    shared = find_sharing(workflow, step, contract) if may_share else None
    if shared is not None and shared[0] is Sharing.NOTHING_TO_UNDO:
        evidence = f"it returned the same id as step {shared[1].step_id}"
        closed = replace(
            undo,
            state=UNDO_NOTHING,
            evidence=evidence,
            warnings=NO_WARNINGS,
            closed_by=None,
            over_offset=offset,
            version=undo.version + 1,
        )
        return close_undo_incidents(replace(step, origin=Origin.EXISTED, undo=closed), at_ms, evidence)
    danger, reason = _find_danger(workflow, step, contract, undo, None if shared is None else shared[1])
    if undo.state is UNDO_DEAD:
        if danger == undo.decision.withheld:
            return step
        undo = replace(
            undo, state=UNDO_DUE, version=undo.version + 1, decision=replace(undo.decision, withheld="")
        )  # its attempt is still unused
        step = without_incident(replace(step, undo=undo), UNDO_WITHHELD, at_ms, "its cause is gone")
    if not danger:
        return step
    noted = replace(step, undo=undo.with_decision(withheld=danger))
    return with_undo_dead(noted, UNDO_WITHHELD, truncate_text(reason), offset, at_ms)


def is_withheld(step: Step) -> bool:
    """Whether the step's undo waits for an operator because of a `Danger`."""
    return bool(step.incidents) and find_open_incident(step.incidents, UNDO_WITHHELD) is not None


def _find_danger(
    workflow: WorkflowView, step: Step, contract: Contract | None, undo: Undo, same: Step | None
) -> tuple[str, str]:
    """Return the first danger that no operator has overruled and a sentence about it, or two empty strings."""
    overruled = undo.decision.overruled
    tool = step.tool_name
    if _may_be_anothers(step, contract) and Danger.NOT_OURS not in overruled:
        if is_doubted_refusal(step):
            return Danger.NOT_OURS, (
                f"{tool} was refused, but its probe has found an effect under the call's key. Its client has "
                "probably tried twice. Undo the effect, unless a later try has found it and relies on it"
            )
        if step.reconciliation.recheck_at_ms or 0 < step.reconciliation.reply_at_ms <= step.reconciliation.probed_at_ms:
            return Danger.NOT_OURS, (
                f"the probe of {tool} has found an effect after the agent went on without it. amends cannot "
                "tell whether this call made it or another caller did, such as a user who has tried again. "
                "If the probe searches by the call's key, let it show that key in its evidence to avoid this"
            )
        return Danger.NOT_OURS, (
            f"amends cannot tell whether {tool} made its effect or found it already there, so the undo may "
            "remove another caller's work"
        )
    if same is not None and Danger.SAME_UNDO not in overruled:
        return Danger.SAME_UNDO, (
            f"{tool} returned the same id as the call in step {same.step_id}, so its undo may repeat the "
            "undo of that step. It is needed only if both calls had an effect"
        )
    if step.later_writers and (writer := find_later_writer(workflow, step)):
        return Danger.OVERWRITTEN, (
            f"workflow {writer!r} of the same task has written the record of {tool} since, so this undo "
            "would revert that write too. If its value is to stay, accept the loss"
        )
    withheld_for = workflow.header.undo_request.withheld_for
    if withheld_for and Danger.RELIED_ON not in overruled:
        return Danger.RELIED_ON, (
            f"the application has asked to undo {tool}, but {withheld_for}, and may rely on "
            "this call. If it does, accept the loss"
        )
    number = step.number
    if number in workflow.safeguards.deleting and Danger.LAST_COPY not in overruled:
        destroyer = find_destroyer(workflow, step)
        if destroyer and (undo.state is UNDO_DEAD or not _would_wait(workflow, step)):
            return Danger.LAST_COPY, (
                f"the undo of {tool} deletes data that may be the last copy, because {destroyer} may have "
                "destroyed the original and is not undone"
            )
    return "", ""


def _would_wait(workflow: WorkflowView, step: Step) -> bool:
    workflow.put(step)  # only a stored undo can be found waiting
    return step.number in workflow.waiting()


def _may_be_anothers(step: Step, contract: Contract | None) -> bool:
    """Whether the effect's origin is unclear, or only the lost response would have shown that it existed before."""
    if step.origin is Origin.UNCLEAR:
        return True
    is_in_output = (
        contract is not None and contract.existed_when != "" and find_reads(contract, contract.existed_when).output
    )
    would_show = step.duplicates.shared_key or step.duplicates.finds_existing or is_in_output
    return would_show and not step.duplicates.may_repeat and call_status(step) is not PRESENT
