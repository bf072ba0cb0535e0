"""Describe a run's calls and undos from its events, without relying on offsets or append times. No I/O.

An operator acts on the export by hand, so an undo is due (`not_started` or `failed`) only if nothing suggests that the
effect is gone or that undoing it would do harm. Every other open undo is `uncertain` or `withheld`, with the reason.

A call that was still in progress is `UNKNOWN`. Its `call_key` is the idempotency key that the tool was given.

| Undo | Meaning |
|---|---|
| `not_started` | The ledger shows no attempt. |
| `failed` | Every attempt is known to have had no effect. |
| `withheld` | It has not run, and may be wrong: it may delete a last copy, or the loss may have been accepted. |
| `uncertain` | It may have run, or an agent, another undo or an operator may have reverted the call. |
| `done`, `loss_accepted`, `not_needed` | Nothing is left to do. |
| `no_undo` | The tool has none. |

If a workflow's start is missing or one of its records is unreadable, its open undos are `uncertain`, and none of its
calls is `ABSENT`. A copy that begins at a later STARTED of a workflow, such as a resume, can look complete if that
STARTED has no `scope` attribute, as in release 0.2.0.

Secret arguments stay encrypted. A large undo argument appears as a digest; its value is in the input or before-image.
`--json` adds each call's output and before-image.
"""

from __future__ import annotations

from collections.abc import Iterable, Iterator, Mapping, Set
from dataclasses import dataclass, field
from enum import StrEnum

from amends.console.views.step_description import StepDescription
from amends.processors.aggregate.covered_steps import is_covered_by_another
from amends.processors.aggregate.safeguards.withholding import is_withheld
from amends.processors.aggregate.workflow import Workflow
from amends.processors.model.edited_undos import find_latest_arguments
from amends.processors.model.state.step import CallStatus, Step
from amends.processors.model.state.undo import UndoState
from amends.processors.model.step_queries import call_status, find_open_incident
from amends.processors.output.summaries import describe_awaited
from amends.schemas.attributes.calls import OWN_KEY
from amends.schemas.attributes.jobs import REWRITTEN
from amends.schemas.attributes.undos import CALLBACK
from amends.schemas.contract import Contract, Effect, UndoTerms
from amends.schemas.facts import (
    Decision,
    LedgerEvent,
    Origin,
    Resolution,
    StepEvent,
    StepStatus,
    Timeout,
    TimeoutKind,
    UndoEvent,
    UndoStatus,
)
from amends.schemas.keys import forward_key, undo_key
from amends.schemas.serialization.codec import UnreadableRecord, decode_as

ANY_TOOL = "*"


class UndoProgress(StrEnum):
    NOT_STARTED = "not_started"
    FAILED = "failed"  # every attempt is known to have had no effect
    WITHHELD = "withheld"  # it has not run, and running it may be wrong
    UNCERTAIN = "uncertain"
    DONE = "done"
    LOSS_ACCEPTED = "loss_accepted"
    NOT_NEEDED = "not_needed"
    NO_UNDO = "no_undo"


SETTLED = frozenset({UndoProgress.DONE, UndoProgress.LOSS_ACCEPTED, UndoProgress.NOT_NEEDED})

_ENDS = {
    StepStatus.SUCCEEDED: CallStatus.PRESENT,
    StepStatus.FAILED: CallStatus.ABSENT,
    StepStatus.NOT_EXECUTED: CallStatus.ABSENT,
}
_PRECEDENCE = (CallStatus.PRESENT, CallStatus.UNKNOWN, CallStatus.ABSENT)  # among the attempts of one call
_CLOSES = (UndoStatus.UNDONE, UndoStatus.NOTHING_TO_UNDO)
_IN_DOUBT = (UndoStatus.STARTED, UndoStatus.UNKNOWN)
_NOT_SENT = (UndoStatus.RELEASED, UndoStatus.DEFERRED)
_DECISIONS = (Decision.MARK_UNDONE, Decision.MARK_ABSENT, Decision.ACCEPT_LOSS, Decision.EDIT_ARGS)


@dataclass(frozen=True, slots=True)
class RunContext:
    """What is known of a run besides its events.

    Attributes:
        replayed: Its state, which shows the operator decisions that applied.
        rolled_back: That state after a further request to roll everything back, which shows what amends would withhold.
        snapshot: The state of a run whose first events are not in the ledger.
        is_partial: Some of its events are missing or unreadable.
        unverified: Operator decisions whose signatures cannot be verified. They may have counted at the source.
        related_tools: The tools that its parents, children and siblings have called. `ANY_TOOL` if some are missing.
        doubt: Why any of its calls may have been reverted, or "".
    """

    replayed: Workflow | None = None
    rolled_back: Workflow | None = None
    snapshot: Workflow | None = None
    is_partial: bool = False
    unverified: tuple[LedgerEvent, ...] = ()
    related_tools: Set[str] = frozenset()
    doubt: str = ""


@dataclass(frozen=True, slots=True)
class ExportedCall(StepDescription):
    """One call, with what an operator needs to undo it by hand. `note` explains `undo`. Payloads are JSON."""

    undo: UndoProgress
    note: str
    undo_arguments: bytes | None
    undo_handler: str
    lane: str
    call_key: str
    undo_key: str
    input: bytes | None
    output: bytes | None
    before_image: bytes | None


@dataclass(slots=True)
class _Call:
    tool_name: str = ""
    contract: Contract | None = None
    origin: Origin = Origin.OWN
    attempts: dict[str, CallStatus] = field(default_factory=dict)
    undos: dict[tuple[int, int], UndoStatus] = field(default_factory=dict)  # by generation and attempt
    owners: dict[tuple[int, int], str] = field(default_factory=dict)  # likewise
    is_made_after_undo: bool = False
    is_undo_denied: bool = False  # the service has reported both the success and the failure of an attempt
    decisions: dict[Decision, str] = field(default_factory=dict)  # with the operator's name
    own_key: str = ""
    undo_arguments: bytes | None = None
    input: bytes | None = None
    output: bytes | None = None
    before_image: bytes | None = None

    @property
    def outcome(self) -> CallStatus:
        outcomes = set(self.attempts.values()) or {CallStatus.UNKNOWN}  # only its undo is in this ledger
        return next(outcome for outcome in _PRECEDENCE if outcome in outcomes)

    @property
    def terms(self) -> UndoTerms | None:
        return None if self.contract is None else self.contract.undo


def describe_calls(events: Iterable[LedgerEvent], context: RunContext) -> list[ExportedCall]:
    """Return a run's calls in the order in which they began."""
    calls = _collect_calls(events, context)
    judged = _judge_undos(calls, context)
    exported = []
    for step_id, call in calls.items():
        step = _find_step(context.replayed, step_id)
        terms = call.terms
        progress, note = judged[step_id]
        for number, named in enumerate(calls if "step " in note else (), start=1):
            note = note.replace(f"step {named}", f"call {number}")
        generation = max((generation for generation, _ in call.undos), default=0)
        exported.append(
            ExportedCall(
                step_id,
                call.tool_name,
                call.outcome,
                progress,
                note,
                (None if step is None else find_latest_arguments(step)) or call.undo_arguments,
                "" if terms is None else terms.handler,
                "" if terms is None else terms.lane,
                call.own_key or forward_key(step_id),
                undo_key(step_id, generation),
                call.input,
                call.output,
                call.before_image,
            )
        )
    return exported


# --- collecting the calls ---------------------------------------------------------------------------------------------


def _collect_calls(events: Iterable[LedgerEvent], context: RunContext) -> dict[str, _Call]:
    calls: dict[str, _Call] = {}
    if (snapshot := context.snapshot) is not None:
        calls = {s.step_id: _restore_call(s, snapshot) for s in snapshot.steps if s.attempts and s.child is None}
    for event in events:
        if isinstance(event, StepEvent) and event.status is not StepStatus.REQUESTED:
            _apply_step_event(calls.setdefault(event.step_id, _Call()), event)
        elif isinstance(event, UndoEvent):
            _apply_undo_event(calls.setdefault(event.step_id, _Call(event.tool_name)), event)
        elif isinstance(event, Resolution) and event.step_id in calls:
            _apply_resolution(calls[event.step_id], event)
        elif isinstance(event, Timeout) and event.kind is TimeoutKind.UNDO and event.step_id in calls:
            undos = calls[event.step_id].undos
            name = (event.generation or 0, event.undo_attempt or 0)
            if undos.get(name) is UndoStatus.STARTED:
                undos[name] = UndoStatus.UNKNOWN
    for event in context.unverified:
        if isinstance(event, Resolution) and event.step_id in calls:
            if event.decision in _DECISIONS:
                calls[event.step_id].decisions[event.decision] = event.by
            elif event.decision is Decision.PRESENT:
                calls[event.step_id].attempts["unverified"] = CallStatus.UNKNOWN
    for call in calls.values() if context.is_partial else ():
        call.attempts["missing"] = CallStatus.UNKNOWN
    return calls


def _restore_call(step: Step, snapshot: Workflow) -> _Call:
    call = _Call(step.tool_name, snapshot.contract_of(step), step.origin, undo_arguments=find_latest_arguments(step))
    status = call_status(step)
    call.attempts[""] = CallStatus.UNKNOWN if status is CallStatus.OPEN else status
    if (undo := step.undo) is not None and (undo.started or undo.doubt or undo.state is not UndoState.DUE):
        is_closed = undo.state in (UndoState.UNDONE, UndoState.NOTHING)
        call.undos[undo.generation, undo.attempt] = UndoStatus.UNDONE if is_closed else UndoStatus.UNKNOWN
    return call


def _apply_step_event(call: _Call, event: StepEvent) -> None:
    call.tool_name = event.tool_name
    known = call.attempts.setdefault(event.attempt, CallStatus.UNKNOWN)
    if known is not CallStatus.PRESENT:
        call.attempts[event.attempt] = _ENDS.get(event.status, known)
    if event.status is StepStatus.SUCCEEDED:
        call.origin = event.origin
        call.output = event.output_payload
    is_news = REWRITTEN not in event.attributes
    if event.status in (StepStatus.STARTED, StepStatus.SUCCEEDED) and call.undos and is_news:
        call.is_made_after_undo = True
    if event.contract is not None:
        try:
            call.contract = decode_as(Contract, event.contract)
        except UnreadableRecord:
            call.contract = None
    call.own_key = event.attributes.get(OWN_KEY, call.own_key)
    call.input = event.input_payload or call.input
    call.before_image = call.before_image or event.captured
    call.undo_arguments = event.undo_arguments or call.undo_arguments


def _apply_undo_event(call: _Call, event: UndoEvent) -> None:
    name = event.generation, event.attempt
    known = call.undos.get(name)
    is_callback = CALLBACK in event.attributes
    if event.status is UndoStatus.STARTED:
        call.undos.setdefault(name, event.status)  # a compensator that lost the attempt may write after its outcome
        call.owners.setdefault(name, event.owner)
    elif known in _CLOSES:
        call.is_undo_denied = call.is_undo_denied or (is_callback and event.status is UndoStatus.FAILED)
    elif event.status in _CLOSES:
        call.undos[name] = event.status
    elif known is UndoStatus.UNKNOWN and event.status in _NOT_SENT:
        return  # the processor keeps its doubt too
    elif is_callback or call.owners.get(name, event.owner) == event.owner:
        call.undos[name] = event.status


def _apply_resolution(call: _Call, event: Resolution) -> None:
    if event.decision is Decision.PRESENT:
        call.attempts[""] = CallStatus.PRESENT
        call.origin = event.origin
        call.output = call.output or event.output_payload
        call.undo_arguments = call.undo_arguments or event.undo_arguments
    elif event.decision is Decision.ABSENT:
        for name in event.attempts:
            if call.attempts.get(name) is CallStatus.UNKNOWN:
                call.attempts[name] = CallStatus.ABSENT
    elif event.decision in _DECISIONS:
        call.decisions[event.decision] = event.by


# --- judging the undos ------------------------------------------------------------------------------------------------


def _judge_undos(calls: Mapping[str, _Call], context: RunContext) -> dict[str, tuple[UndoProgress, str]]:
    made = {call.tool_name for call in calls.values() if call.outcome is not CallStatus.ABSENT}
    covered: set[str] = set()  # the tools whose calls may have been reverted together with another call
    while True:  # a call that may have been reverted may cover further ones
        judged = {step_id: _judge_undo(step_id, call, context, made, covered) for step_id, call in calls.items()}
        found = {
            tool
            for step_id, call in calls.items()
            if call.terms is not None and call.terms.covers and _may_be_reverted(step_id, call, context, made, covered)
            for tool in call.terms.covers
        }
        if found <= covered:
            return judged
        covered |= found


def _may_be_reverted(step_id: str, call: _Call, context: RunContext, made: Set[str], covered: Set[str]) -> bool:
    """Return whether a call may have been reverted, even if its own undo is settled in another way."""
    step = _find_step(context.replayed, step_id)
    is_closed = step is not None and step.undo is not None and step.undo.state in (UndoState.UNDONE, UndoState.NOTHING)
    return is_closed or bool(call.undos) or any(_list_doubts(step_id, call, context, made, covered))


def _judge_undo(
    step_id: str, call: _Call, context: RunContext, made: Set[str], covered: Set[str]
) -> tuple[UndoProgress, str]:
    """Judge a call's undo. `made` has the tools that the run has called."""
    if (settled := _find_settled(call, _find_step(context.replayed, step_id), context.is_partial)) is not None:
        return settled
    decisions = _describe_decisions(call)
    if call.contract is not None and call.terms is None and Decision.MARK_UNDONE not in call.decisions:
        return UndoProgress.NO_UNDO, _join([f"the tool is {call.contract.effect.value}", *decisions])
    dangers = list(_list_dangers(step_id, call, context))
    if doubts := list(_list_doubts(step_id, call, context, made, covered)):
        return UndoProgress.UNCERTAIN, _join([*doubts, *dangers, *decisions])
    if dangers:
        return UndoProgress.WITHHELD, _join([*dangers, *decisions])
    progress = UndoProgress.FAILED if UndoStatus.FAILED in call.undos.values() else UndoProgress.NOT_STARTED
    return progress, _join([*_list_incidents(_find_step(context.replayed, step_id)), *decisions])


def _find_settled(call: _Call, step: Step | None, is_partial: bool) -> tuple[UndoProgress, str] | None:
    """Return the result for an undo that has been closed or is not needed, or None for any other."""
    undo = None if step is None else step.undo
    if undo is not None and undo.state is UndoState.LOSS:
        return UndoProgress.LOSS_ACCEPTED, _join(_describe_decisions(call))
    if call.is_undo_denied and Decision.MARK_UNDONE not in call.decisions:
        return UndoProgress.UNCERTAIN, "it was undone, but the service later reported that the undo had failed"
    if step is not None and undo is not None and undo.state in (UndoState.UNDONE, UndoState.NOTHING):
        progress = UndoProgress.NOT_NEEDED if step.origin is Origin.EXISTED else UndoProgress.DONE
        return progress, _join(_describe_decisions(call)) or ("" if call.undos else undo.evidence)
    if closed := [generation for (generation, _), status in call.undos.items() if status in _CLOSES]:
        if call.is_made_after_undo or max(closed) < max(call.undos)[0]:
            return UndoProgress.UNCERTAIN, "it was undone, but the call may have taken effect again since"
        return UndoProgress.DONE, ""
    if call.outcome is CallStatus.ABSENT or (call.contract is not None and call.contract.effect is Effect.NONE):
        return UndoProgress.NOT_NEEDED, ""
    if call.origin is Origin.EXISTED and not is_partial:
        return UndoProgress.NOT_NEEDED, "the call found its effect already there"
    return None


def _list_doubts(step_id: str, call: _Call, context: RunContext, made: Set[str], covered: Set[str]) -> Iterator[str]:
    """Yield the reasons for which a call's effect may be gone already."""
    reasons = []
    if any(status in _IN_DOUBT for status in call.undos.values()):
        reasons.append("an attempt began, and its outcome is not known")
    if context.is_partial:
        reasons.append("events of this workflow are missing or unreadable")
    if Decision.MARK_UNDONE in call.decisions:
        reasons.append("an operator may have reverted it by hand")
    if call.tool_name in covered:
        reasons.append("the undo of another call may have reverted it")
    if call.terms is not None and (tool := call.terms.agent_tool):
        if tool in made:
            reasons.append(f"the agent may have reverted it with {tool}")
        elif tool in context.related_tools or ANY_TOOL in context.related_tools:
            reasons.append(f"a related workflow may have reverted it with {tool}")
    if context.doubt:
        reasons.append(context.doubt)
    yield from reasons
    step = None if reasons else _find_step(context.rolled_back, step_id)
    if step is not None and step.undo is not None and step.undo.state is UndoState.UNDONE:
        yield step.undo.evidence or "it may have been reverted"
    elif step is not None and (step.target.maybe_reverted_by or (step.undo is not None and step.undo.doubt)):
        yield "the processor would check whether it has been reverted"


def _list_dangers(step_id: str, call: _Call, context: RunContext) -> Iterator[str]:
    """Yield the reasons for which amends would not run a call's undo by itself."""
    state = context.rolled_back
    step = _find_step(state, step_id)
    undo = None if step is None else step.undo
    if not call.decisions.keys().isdisjoint((Decision.ACCEPT_LOSS, Decision.MARK_ABSENT)):
        yield "this copy does not show whether an operator's decision closed it"
    if Decision.EDIT_ARGS in call.decisions and (undo is None or not undo.edit.by):
        yield "the undo arguments may lack an operator's edit"
    if state is None or step is None:
        return
    if undo is not None and undo.state is UndoState.NOTHING:
        yield undo.evidence or "there may be nothing to undo"
    elif undo is not None and undo.state is UndoState.DEAD:
        is_changed = find_open_incident(step.incidents, "changed_since") is not None
        is_untried = call.outcome is CallStatus.PRESENT and not call.undos
        if is_withheld(step) or is_changed or is_untried or undo.overlap.made_again_by >= 0:
            yield from _list_incidents(step)
    elif step.number in state.waiting():
        yield f"{describe_awaited(state, step)} needs an operator first"
    elif is_covered_by_another(state, step):
        yield "the undo of an earlier call also reverts it, so run only that one"
    elif call.origin is Origin.UNCLEAR and (undo is None or not undo.decision.overruled):
        yield "another caller may have made the effect"


def _list_incidents(step: Step | None) -> list[str]:
    return [] if step is None else [each.reason for each in step.incidents if each.closed_at_ms is None]


def _describe_decisions(call: _Call) -> list[str]:
    return [f"{by} decided {decision.value}" for decision, by in call.decisions.items()]


def _find_step(state: Workflow | None, step_id: str) -> Step | None:
    return None if state is None else state.find(step_id)


def _join(reasons: Iterable[str]) -> str:
    return "; ".join(dict.fromkeys(reasons))
