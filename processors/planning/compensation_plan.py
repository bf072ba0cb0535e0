"""Compute the next commands for a workflow. The plan is derived from state and never stored.

A step that is open or unknown, or whose undo is running or backing off, blocks only the steps that it depends on. A
step that is an incident blocks only the steps that it relies on (see `reliance`), unless the policy or the tool says
otherwise, and one whose service is down blocks little (see `overtaking`). Consecutive undos in one lane form one
command, and independent ones are spread over several (see `batches`). Probes have no side effects, so they wait for no
other step.
"""

from __future__ import annotations

from collections.abc import Collection
from types import MappingProxyType

from msgspec import Struct, field

from amends.processors.aggregate import undo_rechecks
from amends.processors.aggregate.covered_steps import may_cover
from amends.processors.aggregate.reconciliation_schedule import NEVER, Due
from amends.processors.aggregate.safeguards.overwrites import follows_own_write
from amends.processors.aggregate.workflow import Workflow
from amends.processors.model.messages import OutputName, RepeatTimes
from amends.processors.model.same_record import may_touch_the_same
from amends.processors.model.state.base import NOWHERE
from amends.processors.model.state.header import CLOSED_PHASES
from amends.processors.model.state.step import ATTEMPT_UNKNOWN, OPEN, PRESENT, UNKNOWN, Step
from amends.processors.model.state.undo import CLOSED_UNDO, UNDO_DEAD, UNDO_DUE, Undo
from amends.processors.model.step_queries import (
    call_status,
    find_recheck_after_undo_ms,
    find_recheck_ms,
    intent_offset,
    is_doubted_refusal,
    is_key_remembered,
    outstanding_status,
    undo_arguments_for,
)
from amends.processors.planning.batches import UndoBatch, build_batch, fill_batch, ready
from amends.processors.planning.overtaking import find_overtaking_steps
from amends.processors.steps.reconciliation import (
    ReconciliationStage,
    next_reconciliation_stage,
    resent_until_ms,
    stage_validity_period,
)
from amends.processors.steps.undo_attempts import safe_retry_ends_ms, shows_whether_undone
from amends.schemas.attributes.chats import PROBE_FIRST
from amends.schemas.attributes.undo_requests import RESEND_UNDO_FOR
from amends.schemas.attributes.undos import (
    AFTER_UNDO,
    ASSUMES_NATURAL,
    DOUBTED,
    PROVISIONAL,
    REPORTED_STEPS,
    UNCHANGED,
    VERIFY_ARGUMENTS,
)
from amends.schemas.attributes.workflows import TENANT
from amends.schemas.commands import Command, ProbeCommand, ResendCommand, UndoCommand, UndoEntry
from amends.schemas.contract import COMPARE, PYTHON, Contract, Idempotency, ProbeTerms, UndoTerms, lane_of
from amends.schemas.keys import forward_key, undo_key

COMMANDED_MAX = 32
"""With more outstanding steps than this, the graph finds the steps to check for a recent command, which is cheaper."""
NONE: RepeatTimes = MappingProxyType({})


class Plan(Struct):
    """The commands that can be sent now, and when to plan again."""

    commands: list[Command]
    as_of: int
    wake_at_ms: int | None = None
    children: list[Step] = field(default_factory=list)  # child workflows to be sent a rollback request
    is_held_up: bool = False  # all outstanding steps were examined, and no undo can start

    def wake(self, at_ms: int) -> None:
        if self.wake_at_ms is None or at_ms < self.wake_at_ms:
            self.wake_at_ms = at_ms


def plan(
    workflow: Workflow,
    as_of: int,
    now_ms: int,
    fresh: RepeatTimes = NONE,
    down_tools: Collection[str] = (),
    appended_at_ms: int | None = None,
    permitted: Collection[int] = (),
) -> Plan:
    """Return the commands that a workflow needs now.

    Args:
        as_of: The last offset applied on the partition. A compensator's ownership check starts there.
        fresh: For each command already sent, keyed by step, generation and attempt, the time until which it need not be
            repeated. While every outstanding undo is fresh or running, no order is computed and no undo is returned,
            which keeps most undo events cheap.
        down_tools: The tools whose open circuit breaker has been reported.
        appended_at_ms: The ledger's time, by which a step is overdue. A processor that lags may not yet have read that
            the outage has ended. The default is `now_ms`.
        permitted: The steps whose undos hold permits.
    """
    made = Plan([], as_of)
    header = workflow.header
    if header.observe:  # observe mode never contacts a service
        return made
    asked = _steps_to_probe(workflow, fresh, now_ms, made) if workflow.probes.known else []
    if asked:
        made.commands.extend(
            build_probe(workflow, s, c, as_of, now_ms) for s, c in asked if s.number not in workflow.outstanding
        )
    overtaking = []
    if workflow.outstanding and (down_tools or workflow.interrupted):
        overtaking = find_overtaking_steps(workflow, down_tools, now_ms if appended_at_ms is None else appended_at_ms)
    if workflow.outstanding and (overtaking or not _is_commanded(workflow, fresh, now_ms, made)):
        made.commands += [
            build_probe(workflow, s, c, as_of, now_ms) for s, c in asked if s.number in workflow.outstanding
        ]
        _plan_undos(workflow, fresh, now_ms, made, overtaking, permitted)
    return made


def _steps_to_probe(workflow: Workflow, fresh: RepeatTimes, now_ms: int, made: Plan) -> list[tuple[Step, Contract]]:
    """Return the steps to probe now, in order of first appearance."""
    phase = workflow.header.phase
    probes = workflow.probes
    if now_ms < probes.asked_at_ms:  # the clock went back, so a postponed probe may have been sent again since
        probes.invalidate_all()
    probes.asked_at_ms = now_ms
    under = (phase, workflow.header.lease.awaits_agent)
    probes.refresh(now_ms, under, lambda number: _probe_due(workflow, workflow.steps[number], now_ms))
    asked: list[tuple[Step, Contract]] = []
    for number in sorted(probes.due(now_ms)):
        step = workflow.steps[number]
        contract = workflow.contract_of(step)
        assert contract is not None
        until_ms = 0 if phase in CLOSED_PHASES else fresh.get(_name_of(step), 0)
        if until_ms > now_ms:  # postpone it, or every event would rebuild the command of every unknown step
            probes.put_off(number, until_ms)
        else:
            asked.append((step, contract))
    next_ms = probes.next_ms(now_ms)
    if next_ms is not None:
        made.wake(next_ms)
    return asked


def _is_commanded(workflow: Workflow, fresh: RepeatTimes, now_ms: int, made: Plan) -> bool:
    """Whether every outstanding undo is running, was recently commanded, or is an incident.

    In a chain, only the step that blocks the others is checked. An undo is not in `fresh` if it was throttled, or if it
    has just become ready and was not part of a batch already sent.
    """
    if len(workflow.outstanding) > COMMANDED_MAX or workflow.header.phase in CLOSED_PHASES:
        return False
    if not workflow.unsure.isdisjoint(workflow.outstanding):
        return False
    if workflow.is_in_one_order:
        first = workflow.first_in_order()
        is_abandoned = first is not None and first.undo_state is UNDO_DEAD
        if is_abandoned:
            return False  # it halts the other steps, so their earlier commands no longer apply
        outstanding = [] if first is None else [first]
    else:
        outstanding = [workflow.steps[number] for number in workflow.outstanding]
    return _are_commanded(outstanding, fresh, now_ms, made)


def _are_commanded(steps: list[Step], fresh: RepeatTimes, now_ms: int, made: Plan) -> bool:
    """Whether none of these steps needs a command now. Wake the plan when a command must be repeated."""
    for step in steps:
        undo = step.undo
        if undo is None or undo.state in CLOSED_UNDO:
            return False
        if undo.state is UNDO_DUE:
            until_ms = fresh.get((step.step_id, undo.generation, undo.attempt), 0)
            if until_ms <= now_ms:
                return False
            made.wake(until_ms)
    return True


def _probe_due(workflow: Workflow, step: Step, now_ms: int) -> Due:
    """Return when to probe a step next, if it is outstanding or the workflow needs its outcome."""
    contract = workflow.contract_of(step)
    recheck_at_ms = find_recheck_ms(step)
    if contract is not None and recheck_at_ms:
        return Due(recheck_at_ms, 0, None)
    if contract is None or contract.probe is None:
        return NEVER
    if step.inquiry.probe_at_once and call_status(step) is OPEN:
        return Due(0, 0, None)
    marked = step.number in workflow.marked
    is_outcome_wanted = step.number in workflow.outstanding or (not marked and workflow.needs_outcome(step))
    if not is_outcome_wanted:
        return NEVER
    what = outstanding_status(step, contract) if marked else call_status(step)
    if what not in (UNKNOWN, PRESENT):
        return NEVER
    stage = next_reconciliation_stage(step, what, contract, marked=marked, now_ms=now_ms)
    return Due(
        stage.at_ms if stage.stage is ReconciliationStage.PROBE else None,
        *stage_validity_period(step, contract, now_ms),
    )


def _plan_undos(
    workflow: Workflow, fresh: RepeatTimes, now_ms: int, made: Plan, overtaking: list[Step], permitted: Collection[int]
) -> None:
    if (order := workflow.header.undo_request.order) and order.is_held:
        made.is_held_up = True
        return
    found = ready(workflow, now_ms, made.wake, overtaking, permitted)
    made.children = found.children
    made.is_held_up = not found.heads
    for step, contract in found.unsure:
        _plan_resend(workflow, step, contract, now_ms, made)
    is_long = len(workflow.outstanding) > COMMANDED_MAX and workflow.header.phase not in CLOSED_PHASES
    if is_long and _are_commanded([step for step, _ in found.heads], fresh, now_ms, made):
        return
    for step, contract in found.heads:
        batch = [(step, contract)]
        if step not in overtaking:
            batch = build_batch(workflow, found.order, step, contract, now_ms)
            fill_batch(workflow, batch, found.spare[step.contract], fresh, now_ms)
        made.commands.append(_run(workflow, batch, made.as_of, now_ms))


def _plan_resend(workflow: Workflow, step: Step, contract: Contract, now_ms: int, made: Plan) -> None:
    what = outstanding_status(step, contract)
    stage = next_reconciliation_stage(step, what, contract, marked=True, now_ms=now_ms)
    if stage.stage is not ReconciliationStage.RESEND:
        return
    if stage.at_ms > now_ms:
        made.wake(stage.at_ms)
    else:
        made.commands.append(_resend(workflow, step, contract, made.as_of, now_ms))


def _name_of(step: Step) -> OutputName:
    return probe_name(step.step_id, step.reconciliation.probes, _probed_attempts(step))


def _probed_attempts(step: Step) -> tuple[str, ...]:
    """Return the attempts that a probe's "absent" applies to. Before they settle or after their undo, it is none."""
    if step.inquiry.probe_at_once or find_recheck_after_undo_ms(step):
        return ()
    return tuple(a.name for a in step.attempts)


def probe_name(step_id: str, number: int, attempts: tuple[str, ...]) -> OutputName:
    """Return the key under which a sent probe command is remembered."""
    return ("probe", step_id, number, attempts)


# --- commands ---------------------------------------------------------------------------------------------------------


def _run(workflow: Workflow, run: UndoBatch, as_of: int, now_ms: int) -> UndoCommand:
    header = workflow.header
    entries = tuple([entry(workflow, step, contract, now_ms) for step, contract in run])
    # Starting a batch at once leaves each of its undos possibly done. That is unsafe for an undo that is not
    # idempotent, and for one that another undo covers.
    safe = all(e.idempotency is not Idempotency.NEITHER and not e.covered_by for e in entries)
    has_lost_answer = ATTEMPT_UNKNOWN in [attempt.state for step, _ in run for attempt in step.attempts]
    attributes = {PROVISIONAL: "true"} if has_lost_answer else {}
    if reported := [step.step_id for step, _ in run if step.undo and step.undo.reported_done]:
        attributes[REPORTED_STEPS] = " ".join(reported)
    return UndoCommand(
        workflow_id=header.workflow_id,
        workflow_offset=header.started_offset,
        epoch=header.epoch,
        lane=lane_of(run[0][1]),
        as_of=as_of,
        entries=entries,
        at_once=safe and len(entries) > 1,
        timestamp_ms=now_ms,
        traceparent=header.traceparent,
        attributes=attributes,
        whole=any(rollback.is_whole for rollback in header.rollbacks),
    )


def entry(workflow: Workflow, step: Step, contract: Contract, now_ms: int) -> UndoEntry:
    """Build the command entry for the granted attempt of a step's undo."""
    undo = step.undo or Undo()
    terms = contract.undo or UndoTerms(handler=step.tool_name, lane="default")
    idempotency = Idempotency.NEITHER if ASSUMES_NATURAL in contract.attributes else terms.idempotency
    compares = contract.restores == COMPARE
    is_used = idempotency is Idempotency.KEY and undo.first_opened_at_ms > 0
    if is_used and not is_key_remembered(terms, undo.first_opened_at_ms, now_ms):
        idempotency = Idempotency.NEITHER  # a key that the service has forgotten prevents no second effect
    is_sent = now_ms < undo.acceptance.until_ms or (undo.reported_done and idempotency is not Idempotency.KEY)
    guarded = contract.verify is not None and contract.verify.guards
    covered_by = tuple(c.step_id for c in may_cover(workflow, step)) if workflow.coverage.has_coverers else ()
    # The before-image shows that another writer has reverted the call only if no attempt of this undo may have done so.
    is_untried = undo.generation == 0 and not (undo.doubt or undo.decision.forced) and call_status(step) is PRESENT
    restores = compares or step.number in workflow.safeguards.overwrites
    unsettled = False
    if compares or contract.verify is not None:  # only an undo that reads first can miss an effect that is not visible
        last_end_ms = max([a.ended_at_ms for a in step.attempts], default=0)
        unsettled = now_ms < last_end_ms + contract.call.settle_ms
    return UndoEntry(
        step_id=step.step_id,
        tool_name=step.tool_name,
        tool_version=step.tool_version,
        handler=terms.handler,
        kind=terms.kind,
        generation=undo.generation,
        attempt=undo.attempt,
        key=undo_key(step.step_id, undo.generation),  # without the attempt, so that the service recognises a retry
        arguments=undo_arguments_for(step) or b"{}",
        lease_ms=terms.lease_ms,
        settle_ms=terms.settle_ms,
        idempotency=idempotency,
        verify=contract.verify.handler if contract.verify is not None else None,
        verify_first=undo.doubt and shows_whether_undone(contract),
        started_offset=intent_offset(step),
        outcome_offset=step.transaction_offset if step.outcome_offset == NOWHERE else step.outcome_offset,
        compares=compares,
        unsettled=unsettled,
        overwritten=compares and _is_overwritten(workflow, step),
        polls=is_sent and shows_whether_undone(contract),
        not_after_ms=safe_retry_ends_ms(undo, contract),
        covered_by=covered_by,
        guarded=guarded,
        forced=undo.decision.forced,
        overwrites=undo.failures.current_digest if undo.decision.forced else "",
        shields=restores and is_untried and not covered_by and follows_own_write(workflow, step),
    )


def _is_overwritten(workflow: Workflow, step: Step) -> bool:
    """Whether a later call whose undo was abandoned may have written to the same resource.

    A child workflow's writes are unknown. It is suspected only if nothing else would explain finding the before-image,
    such as a call that never arrived or an undo that already took effect.
    """
    is_explained = call_status(step) is not PRESENT or (step.undo is not None and step.undo.doubt)
    dead = (other for other in workflow.steps_with_incidents() if other.undo_state is UNDO_DEAD)
    later = (other for other in dead if other.first_offset > step.first_offset)
    return any(may_touch_the_same(step, other) for other in later if other.child is None or not is_explained)


def _choose_reader(step: Step, contract: Contract) -> tuple[ProbeTerms, dict[str, str]]:
    """Return the handler for a probe command, and the attributes that give its role."""
    prefers_state = find_recheck_after_undo_ms(step) and undo_rechecks.reads_present_state(contract)
    if contract.probe is not None and not prefers_state:
        return contract.probe, {}
    undo = contract.undo or UndoTerms(handler=step.tool_name, lane="default")
    verify_terms = None if contract.restores == COMPARE else contract.verify  # a comparison uses the capture
    if verify_terms is not None and step.undo is not None:
        arguments = step.undo.edit.arguments or (step.undo_arguments or b"{}").decode()
        verify = ProbeTerms(verify_terms.handler, kind=undo.kind, lease_ms=undo.lease_ms)
        return verify, {VERIFY_ARGUMENTS: arguments}
    capture = step.tool_name if undo.kind == PYTHON else undo.handler  # a request uses the connection of its undo
    return ProbeTerms(capture, kind=undo.kind, lease_ms=undo.lease_ms), {UNCHANGED: PROVISIONAL}


def build_probe(workflow: Workflow, step: Step, contract: Contract, as_of: int, now_ms: int) -> ProbeCommand:
    probe, attributes = _choose_reader(step, contract)
    if find_recheck_after_undo_ms(step):
        attributes[AFTER_UNDO] = "true"
    elif is_doubted_refusal(step):
        attributes[DOUBTED] = "true"
    key = forward_key(step.step_id)
    if VERIFY_ARGUMENTS in attributes and step.undo is not None:
        key = undo_key(step.step_id, step.undo.generation)
    header = workflow.header
    return ProbeCommand(
        workflow_id=header.workflow_id,
        workflow_offset=header.started_offset,
        epoch=header.epoch,
        lane=lane_of(contract),
        as_of=as_of,
        step_id=step.step_id,
        tool_name=step.tool_name,
        tool_version=step.tool_version,
        handler=probe.handler,
        kind=probe.kind,
        number=step.reconciliation.probes,
        attempts=_probed_attempts(step),
        lease_ms=probe.lease_ms,
        attributes=attributes,
        key=key,
        started_offset=intent_offset(step),
        timestamp_ms=now_ms,
        traceparent=header.traceparent,
        outcome_offset=step.outcome_offset,
    )


def _resend(workflow: Workflow, step: Step, contract: Contract, as_of: int, now_ms: int) -> ResendCommand:
    header = workflow.header
    attributes = (
        {RESEND_UNDO_FOR: str(header.undo_request.undo_for_ms), TENANT: header.tenant} if step.chat.is_cut_off else {}
    )
    if step.chat.is_cut_off and step.present and contract.probe is not None:
        attributes[PROBE_FIRST] = f"{contract.probe.kind} {contract.probe.handler}"
    return ResendCommand(
        workflow_id=header.workflow_id,
        workflow_offset=header.started_offset,
        epoch=header.epoch,
        lane=lane_of(contract),
        as_of=as_of,
        step_id=step.step_id,
        tool_name=step.tool_name,
        tool_version=step.tool_version,
        number=step.reconciliation.resends,
        attempts=tuple(a.name for a in step.attempts),
        key=forward_key(step.step_id),
        lease_ms=contract.call.lease_ms,
        settle_ms=contract.call.settle_ms,
        idempotency=contract.call.idempotency,
        started_offset=intent_offset(step),
        timestamp_ms=now_ms,
        traceparent=header.traceparent,
        attributes=attributes,
        not_after_ms=resent_until_ms(step, contract),
    )
