"""Keep a probe from crediting one effect to two calls.

A call whose request never arrived is often followed by an equal call that works. If the two are separate steps, the
probe of the first finds the effect of the second. Unless the probe found an object with other ids, the first call had
no effect if:

- both read the same before-image, so that nothing had been written when the second began;
- the probe found the object that the second call returned; or
- their undos are naturally idempotent and have the same arguments, so that there is one thing to undo.

In any other case the probe's answer stands.

A retry inside the client is part of one step, which has the last try's response. If the probe finds that response's
object, it is the step's own. If it finds another, the response stands and the other object may be a second effect.

Such an outcome has `may_repeat`. Unless a probe has checked it, a `duplicate_effect` incident opens after its undo.

Under a key that the program chose (`shared_key`), a probe's `present` has an unclear origin. Before a retry under a key
that the service replays, the producer sets `resolve_at_once`. The processor then sends one probe before `settles_in`
that names no attempts, so that only its `present` counts.
"""

from __future__ import annotations

from amends.processors.aggregate.workflow import Workflow
from amends.processors.model.state.step import ATTEMPT_SUCCEEDED, ATTEMPT_UNKNOWN, PRESENT, Step
from amends.processors.model.step_queries import call_status
from amends.processors.steps.call_attempts import apply_evidence, with_incident
from amends.schemas._record import replace
from amends.schemas.attributes.contracts import NO_BEFORE_IMAGE
from amends.schemas.contract import Contract, Idempotency
from amends.schemas.facts import Origin, Resolution
from amends.schemas.keys import retried_step
from amends.schemas.payload.codec import UnreadablePayload, decode_payload
from amends.schemas.rules.data_flow import OWN_ID_NAMES, id_digest, id_fields


def may_be_retry(workflow: Workflow, attempt: str) -> bool:
    """Whether the probe of another step may find the effect of an attempt that has just succeeded."""
    return bool(workflow.probes.known or retried_step(attempt))


def with_output_ids(step: Step, output: bytes | None) -> Step:
    """Return the step with digests of the ids by which an output names its object."""
    if step.duplicates.image_digest is None:
        return step
    try:
        fields = id_fields(None if output is None else decode_payload(output))
    except UnreadablePayload:
        return step
    return step.with_duplicates(output_ids=tuple((name, id_digest(str(value))) for name, value in fields.items()))


def apply_probe(workflow: Workflow, step: Step, present: Resolution, offset: int, at_ms: int) -> Step:
    """Return the step after its probe has found an effect."""
    found = with_output_ids(step, present.output_payload)
    known = dict(step.duplicates.output_ids) if step.duplicates.may_repeat and not step.present else {}
    agrees = [known[name] == value for name, value in found.duplicates.output_ids if name in known]
    if not all(agrees):
        attempts = tuple(
            replace(a, state=ATTEMPT_SUCCEEDED) if a.state is ATTEMPT_UNKNOWN else a for a in step.attempts
        )
        step = replace(
            step,
            attempts=attempts,
            reconciliation=replace(step.reconciliation, probes=step.reconciliation.probes + 1, probed_at_ms=at_ms),
        )
        if present.origin is not Origin.OWN or step.number in workflow.marked:  # a rollback reports it after the undo
            return step
        reason = f"the client retried {step.tool_name}, and its probe has found another effect than the last try's"
        return with_incident(step, "duplicate_effect", reason, offset, at_ms)
    if agrees and present.origin is Origin.UNCLEAR:
        present = replace(present, origin=Origin.OWN)
    return unless_made_by_retry(workflow, apply_evidence(found, present, offset, at_ms))


def unless_made_by_retry(workflow: Workflow, step: Step) -> Step:
    """Return a step as one without effect, if its probe has only found the effect of a later equal call."""
    contract = workflow.contract_of(step)
    if contract is None or not _is_only_probed(step):
        return step
    retries = (
        other for other in later_equal_calls(workflow, step) if other.first_at_ms <= step.reconciliation.probed_at_ms
    )
    if not any(other.origin is not Origin.EXISTED and _is_one_effect(step, other, contract) for other in retries):
        return step
    attempts = tuple(replace(a, absent=True) if a.state is ATTEMPT_UNKNOWN else a for a in step.attempts)
    return replace(
        step,
        present=False,
        attempts=attempts,
        origin=Origin.OWN,
        generated_id="",
        duplicates=replace(step.duplicates, output_ids=()),
    )


def find_miscredited(workflow: Workflow, retry: Step) -> list[Step]:
    """Return, corrected, the earlier steps whose probes found the effect of `retry` before that was known."""
    earlier = (step for step in workflow.steps if step.present and step.call_digest == retry.call_digest)
    return [corrected for step in earlier if (corrected := unless_made_by_retry(workflow, step)) is not step]


def later_equal_calls(workflow: Workflow, step: Step) -> list[Step]:
    """Return the later calls with the same tool and arguments that took effect."""
    equal = (other for other in workflow.steps if step.call_digest and other.call_digest == step.call_digest)
    return [other for other in equal if other.first_offset > step.first_offset and call_status(other) is PRESENT]


def _is_only_probed(step: Step) -> bool:
    """Whether only a probe says that the step took effect, and no undo has acted on that yet."""
    if (
        not step.present
        or not step.reconciliation.probes
        or step.duplicates.may_repeat
        or step.duplicates.image_digest is None
    ):
        return False
    if step.undo is not None and step.undo.started:
        return False
    return all(attempt.state is not ATTEMPT_SUCCEEDED for attempt in step.attempts)


def _is_one_effect(step: Step, retry: Step, contract: Contract) -> bool:
    theirs = dict(retry.duplicates.output_ids)
    shared = {name: value for name, value in step.duplicates.output_ids if name in theirs}
    if any(theirs[name] != value for name, value in shared.items()):
        return False
    if contract.captures and NO_BEFORE_IMAGE not in contract.attributes:
        return step.duplicates.image_digest == retry.duplicates.image_digest != ""
    arguments = {step.undo_arguments, retry.undo_arguments}
    if len(arguments - {None}) > 1:
        return False
    if step.generated_id and retry.generated_id:
        return step.generated_id == retry.generated_id
    undo = contract.undo
    is_natural = undo is not None and undo.idempotency is Idempotency.NATURAL
    if is_natural and undo is not None and undo.arguments and None not in arguments:
        return True
    if not shared or not (len(shared) == len(theirs) or shared.keys() & OWN_ID_NAMES):
        return False
    if undo is None or is_natural:
        return True
    # Two credits to one account both return its id, and each must be reversed.
    flow = step.flow
    return flow is not None and any(value in (flow.makes or ()) and value not in flow.uses for value in shared.values())
