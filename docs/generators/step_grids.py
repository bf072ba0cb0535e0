"""State tables for a call attempt, a step, its undo and its reconciliation."""

from __future__ import annotations

from collections.abc import Callable, Mapping
from dataclasses import replace
from itertools import product

from docs.generators.state_grids import Grid, change, grid
from tests.support.partition_ledger import Ledger, contract_of

from amends.processors.model.state.step import Attempt, AttemptState, CallStatus, Step
from amends.processors.model.step_queries import call_status
from amends.processors.steps import call_attempts
from amends.processors.steps.reconciliation import RESENDS_MAX, ReconciliationStage, next_reconciliation_stage
from amends.schemas.contract import Idempotency
from amends.schemas.facts import Decision, Party, Resolution, StepEvent, StepStatus, UndoStatus, WorkflowStatus

# --- an attempt of a step ---------------------------------------------------------------------------------------------

ENDS = (StepStatus.UNKNOWN, StepStatus.SUCCEEDED, StepStatus.FAILED, StepStatus.NOT_EXECUTED)
EVIDENCE = (Decision.PRESENT, Decision.ABSENT, Decision.MARK_ABSENT, Decision.UNKNOWN)


def _event(status: StepStatus) -> StepEvent:
    return StepEvent("w", "s", "p1", 0, status, "tool", lease_ms=1_000)


def _step(state: str) -> Step:
    step = Step(0, "s", "tool", 0, 0)
    if state == "none":
        return step
    step = call_attempts.apply_step_event(step, _event(StepStatus.STARTED), None, 1, 0)
    return (
        step if state == "open" else call_attempts.apply_step_event(step, _event(StepStatus[state.upper()]), None, 2, 0)
    )


def attempt_grid() -> Grid:
    def cell(state: str, event: str) -> str:
        before = _step(state)
        if event in StepStatus.__members__:
            after = call_attempts.apply_step_event(before, _event(StepStatus[event]), None, 9, 9)
        elif event == "the lease expired":
            after = call_attempts.time_out(before, "p1", None, 9, 9)
        else:
            decision = Decision(event.removeprefix("evidence: "))
            resolution = Resolution("w", decision, Party.COMPENSATOR, "probe", step_id="s", attempts=("p1",))
            after = call_attempts.apply_evidence(before, resolution, 9, 9)
            told = call_status(after) if call_status(after) is not call_status(before) else ""
            return change("", f"step {told}" if told else "", before.incidents, after.incidents)
        old, new = (step.attempts[0].state.value if step.attempts else "none" for step in (before, after))
        renewed = after.attempts != before.attempts and old == new
        return change(old, new, before.incidents, after.incidents) or ("lease renewed" if renewed else "")

    events = ["STARTED", "HEARTBEAT", *(end.value for end in ENDS), "the lease expired"]
    told = [f"evidence: {decision.value}" for decision in EVIDENCE]
    return grid("event", ["none", "open", *(end.value.lower() for end in ENDS)], [*events, *told], cell)


def status_grid() -> Grid:
    names = [*(state.value for state in AttemptState), "unknown, reported absent"]

    def attempt(name: str, number: str) -> Attempt:
        state, _, absent = name.partition(", ")
        return Attempt(number, AttemptState(state), 0, absent=bool(absent))

    def cell(first: str, second: str) -> str:
        both = (attempt(first, "p1"), attempt(second, "p2"))
        return call_status(Step(0, "s", "tool", 0, 0, attempts=both)).value

    return grid("two attempts", names, names, cell)


# --- the undo of a step -----------------------------------------------------------------------------------------------

UNDO_STATES = ("DUE", "OPEN", "OPEN, last attempt", "DEAD", "UNDONE", "NOTHING", "LOSS")


def _rule(decision: Decision) -> Callable[[Ledger], object]:
    return lambda on: on.resolve("x", decision, writer=Party.PERSON)


UNDO_EVENTS: Mapping[str, Callable[[Ledger], object]] = {
    "STARTED": lambda on: on.undo("x", UndoStatus.STARTED),
    "UNDONE": lambda on: on.undo("x", UndoStatus.UNDONE),
    "NOTHING_TO_UNDO": lambda on: on.undo("x", UndoStatus.NOTHING_TO_UNDO),
    "FAILED": lambda on: on.undo("x", UndoStatus.FAILED),
    "FAILED, not retryable": lambda on: on.undo("x", UndoStatus.FAILED, retryable=False),
    "FAILED, key permanently rejected": lambda on: on.undo("x", UndoStatus.FAILED, key_refused=True),
    "UNKNOWN": lambda on: on.undo("x", UndoStatus.UNKNOWN),
    "RELEASED": lambda on: on.undo("x", UndoStatus.RELEASED),
    "DEFERRED": lambda on: on.undo("x", UndoStatus.DEFERRED),
    "the lease expired": lambda on: on.wait(75_000),
    "FAILED, from a non-owner": lambda on: on.undo("x", UndoStatus.FAILED, owner="another"),
    "UNDONE, from a non-owner": lambda on: on.undo("x", UndoStatus.UNDONE, owner="another"),
    "operator: retry": _rule(Decision.RETRY),
    "operator: edit_args": lambda on: on.resolve("x", Decision.EDIT_ARGS, writer=Party.PERSON, undo_arguments=b"{}"),
    "operator: mark_undone": _rule(Decision.MARK_UNDONE),
    "operator: accept_loss": _rule(Decision.ACCEPT_LOSS),
}


def _undo(state: str, *, undo: Idempotency = Idempotency.KEY, verify: bool = False, tries: int = 3) -> Ledger:
    ledger = Ledger()
    ledger.start()
    tries = 1 if state == "OPEN, last attempt" else tries
    ledger.did("x", contract_of("x", undo=undo, verify=verify, attempts_max=tries))
    ledger.report(WorkflowStatus.FAILED)
    if state != "DUE":
        ledger.undo("x", UndoStatus.STARTED)
    if state in ("DEAD", "LOSS"):
        ledger.undo("x", UndoStatus.FAILED, retryable=False)
    if state == "LOSS":
        ledger.resolve("x", Decision.ACCEPT_LOSS, writer=Party.PERSON)
    if state in ("UNDONE", "NOTHING"):
        ledger.undo("x", UndoStatus.UNDONE if state == "UNDONE" else UndoStatus.NOTHING_TO_UNDO)
    return ledger


def _undo_in_words(step: Step) -> str:
    assert step.undo is not None
    undo = step.undo
    granted = f" {undo.attempt}" if undo.state.value in ("due", "open") else ""
    generation = f" of generation {undo.generation}" if undo.generation else ""
    waits = f", then {undo.decision.pending}" if undo.decision.pending else ""
    return undo.state.value.upper() + granted + generation + waits


def undo_grid() -> Grid:
    def cell(state: str, event: str) -> str:
        ledger = _undo(state)
        before = ledger.step("x")
        UNDO_EVENTS[event](ledger)
        after = ledger.step("x")
        return change(_undo_in_words(before), _undo_in_words(after), before.incidents, after.incidents)

    return grid("event", UNDO_STATES, UNDO_EVENTS, cell)


def doubt_grid() -> Grid:
    """Show what follows an undo's unknown outcome, for each kind of service."""
    remotes = {
        "takes a key": (Idempotency.KEY, False),
        "naturally idempotent": (Idempotency.NATURAL, False),
        "neither": (Idempotency.NEITHER, False),
        "neither, has a verify": (Idempotency.NEITHER, True),
    }

    def cell(remote: str, tries: str) -> str:
        undo, verify = remotes[remote]
        ledger = _undo("OPEN", undo=undo, verify=verify, tries=3 if tries == "attempts remain" else 1)
        ledger.undo("x", UndoStatus.UNKNOWN)
        after = ledger.step("x")
        asks = " (verify runs first)" if verify and after.undo is not None and not after.incidents else ""
        return change("", _undo_in_words(after), (), after.incidents) + asks

    return grid("attempt 0 ends as UNKNOWN", remotes, ["attempts remain", "no attempts remain"], cell)


# --- reconciliation ---------------------------------------------------------------------------------------------------


def reconciliation_grid() -> Grid:
    remotes = [f"{call.value}, undo {undo.value}" for call, undo in product(Idempotency, Idempotency)]

    def cell(column: str, remote: str) -> str:
        call, undo = remote.split(", undo ")
        contract = contract_of(
            "x", call=Idempotency(call), undo=Idempotency(undo), probe=column.startswith("with probe")
        )
        step = replace(_step("unknown"), undo_arguments=b"{}")
        stages: list[str] = []
        marked = column.endswith("rolling back")
        while not stages or stages[-1] not in (ReconciliationStage.UNDO.value, ReconciliationStage.INCIDENT.value):
            stage = next_reconciliation_stage(step, CallStatus.UNKNOWN, contract, marked=marked, now_ms=10**6).stage
            stages.append(stage.value)
            step = (
                step.with_reconciliation(probes=99)
                if stage is ReconciliationStage.PROBE
                else step.with_reconciliation(resends=RESENDS_MAX)
            )
        return ", ".join(stages)

    columns = [f"{probe}, {which}" for which in ("rolling back", "finishing") for probe in ("with probe", "no probe")]
    return grid("idempotency of call and undo", columns, remotes, cell)
