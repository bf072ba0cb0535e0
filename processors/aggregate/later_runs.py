"""Keep the search for a late request from mistaking the work of a job's retry for it.

Suppose that a job is killed just before it sends a write. amends finds no effect, closes the run, and looks again one
and ten minutes later (`late_findings`, `undo_rechecks`). By then the job's next run has made the same write. A finding
that this explains counts as "nothing yet", so the rechecks go on in case that run is undone too.
"""

from __future__ import annotations

from collections.abc import Iterable

from amends.processors.aggregate.workflow import Workflow
from amends.processors.model.messages import has_error
from amends.processors.model.same_record import may_be_same_record
from amends.processors.model.state.step import ABSENT, PRESENT, Step
from amends.processors.model.state.undo import UNDO_NOTHING, UNDONE
from amends.processors.model.step_queries import call_status, find_recheck_ms
from amends.schemas._record import replace
from amends.schemas.attributes.undos import AFTER_REFUSAL, HAS_KEY, PROVISIONAL
from amends.schemas.contract import Contract, Idempotency
from amends.schemas.facts import CHANGED_SINCE, Decision, Origin, Resolution


def discount_later_runs(workflow: Workflow, answer: Resolution, later_runs: Iterable[Workflow]) -> Resolution:
    """Return a probe's answer as a provisional `absent`, if it is a recheck's and a later run explains its finding."""
    step = workflow.find(answer.step_id or "")
    contract = None if step is None else workflow.contract_of(step)
    has_changed = has_error(answer, CHANGED_SINCE)
    is_finding = has_changed or answer.decision is Decision.PRESENT
    if step is None or contract is None or not is_finding or not find_recheck_ms(step):
        return answer
    calls = ((other, run.contract_of(other)) for run in later_runs for other in run.steps)
    if not any(_explains(answer, step, contract, other, theirs) for other, theirs in calls):
        return answer
    attributes = {**answer.attributes, PROVISIONAL: "true"}
    attributes.pop(HAS_KEY, None)
    return replace(answer, decision=Decision.ABSENT, error=None, attributes=attributes)


def _explains(finding: Resolution, step: Step, contract: Contract, other: Step, theirs: Contract | None) -> bool:
    """Whether what the recheck of `step` has found can be the effect of `other`, a call of a later run."""
    undo_state = None if other.undo is None else other.undo.state
    if call_status(other) is ABSENT or undo_state is UNDO_NOTHING:
        return False
    if AFTER_REFUSAL in finding.attributes and not (call_status(other) is PRESENT and other.undo_arguments):
        return False  # a refusal is checked only once, so no recheck would correct a guess
    if undo_state is UNDONE:  # a probe may still find a payment that has been refunded
        return finding.generated_id == other.generated_id != ""
    is_equal_call = other.call_digest == step.call_digest
    if contract.captures:
        shows_another_value = finding.origin is not Origin.OWN
        return is_equal_call or (shows_another_value and may_be_same_record(step, contract, other, theirs))

    has_own_key = finding.attributes.get(HAS_KEY) == "true" and not step.duplicates.shared_key
    may_undo_both = contract.undo is not None and contract.undo.idempotency is Idempotency.NATURAL
    if has_own_key and not may_undo_both:
        return False
    if other.tool_name != step.tool_name:
        return False
    target = finding.undo_arguments or step.undo_arguments
    if target and other.undo_arguments:
        return other.undo_arguments == target
    # The retry's arguments may differ, for example in a key or a timestamp.
    their_ids = () if other.flow is None else other.flow.makes
    return is_equal_call or set(finding.makes) <= set(their_ids or ())
