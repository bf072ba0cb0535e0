"""State tables for a workflow, a child as seen by its parent, and a tool's circuit breaker."""

from __future__ import annotations

from collections.abc import Callable, Mapping
from dataclasses import replace

from docs.generators.state_grids import Grid, change, grid
from tests.support.partition_ledger import Ledger, contract_of

from amends.processors.model import config
from amends.processors.model.state.step import Step
from amends.processors.throttling import circuit_breaker
from amends.processors.transitions import failure_detection
from amends.schemas.attributes.children import AS_OF, CHILD_STARTED_OFFSET
from amends.schemas.commands import Phase
from amends.schemas.facts import Decision, Party, UndoStatus, WorkflowEvent, WorkflowStatus

LEASE_MS = 10_000

# --- a workflow -------------------------------------------------------------------------------------------------------


def signal_grid() -> Grid:
    phases = [phase.value for phase in Phase]

    def cell(phase: str, signal: str) -> str:
        action = failure_detection.action_for(Phase(phase), failure_detection.Signal(signal))
        return "" if action is failure_detection.Action.NOTHING else action.value

    return grid("signal", phases, [signal.value for signal in failure_detection.Signal], cell)


def _workflow(phase: str, *, deadline_ms: int | None = None) -> Ledger:
    ledger, contract = Ledger(), contract_of("tool")
    if phase == "NONE":
        return ledger
    lease_ms = LEASE_MS if deadline_ms is None else 10 * deadline_ms
    start = WorkflowEvent("w", 0, WorkflowStatus.STARTED, agent_id="a", lease_ms=lease_ms, instance="i")
    ledger.append(replace(start, deadline_ms=deadline_ms))
    ledger.did("a", contract)
    ledger.savepoint("here")
    ledger.did("b", contract)
    if phase == "FINISHING":
        ledger.started("open", contract)
    if phase in ("FINISHING", "SUCCEEDED"):
        ledger.report(WorkflowStatus.SUCCEEDED)
    if phase in ("TURNED", "COMPENSATED", "CLOSED_WITH_LOSS"):
        ledger.report(WorkflowStatus.FAILED)
    if phase == "COMPENSATED":
        ledger.undone("b")
    if phase == "CLOSED_WITH_LOSS":
        ledger.undo("b", UndoStatus.FAILED, retryable=False)
        ledger.resolve("b", Decision.ACCEPT_LOSS, writer=Party.PERSON)
    if phase in ("COMPENSATED", "CLOSED_WITH_LOSS"):
        ledger.undone("a")
    assert ledger.phase == phase
    return ledger


def _late(ledger: Ledger, epoch: int) -> None:
    ledger.did("late", contract_of("tool"), epoch=epoch)


WORKFLOW_EVENTS: Mapping[str, Callable[[Ledger, int], object]] = {
    "STARTED, as a new workflow": lambda on, epoch: on.start(),
    "STARTED, to resume": lambda on, epoch: on.start(on_existing="resume"),
    "the agent reports success": lambda on, epoch: on.report(WorkflowStatus.SUCCEEDED, epoch=epoch),
    "… in an earlier epoch": lambda on, epoch: on.report(WorkflowStatus.SUCCEEDED, epoch=epoch - 1),
    "the agent reports failure": lambda on, epoch: on.report(WorkflowStatus.FAILED, epoch=epoch),
    "… in an earlier epoch ": lambda on, epoch: on.report(WorkflowStatus.FAILED, epoch=epoch - 1),
    "the agent requests a rollback": lambda on, epoch: on.report(WorkflowStatus.ROLLBACK_REQUESTED, epoch=epoch),
    "… to a savepoint": lambda on, epoch: on.undo_to("here", epoch=epoch),
    "… to an unknown savepoint": lambda on, epoch: on.undo_to("where", epoch=epoch),
    "an operator requests a rollback": lambda on, epoch: on.report(
        WorkflowStatus.ROLLBACK_REQUESTED, writer=Party.PERSON
    ),
    "… to a savepoint ": lambda on, epoch: on.undo_to("here", epoch=epoch, writer=Party.PERSON),
    "… to an unknown savepoint ": lambda on, epoch: on.undo_to("where", epoch=epoch, writer=Party.PERSON),
    "no heartbeat for 2.5 leases": lambda on, epoch: on.wait(5 * LEASE_MS // 2),
    "the deadline passes": lambda on, epoch: on.wait(LEASE_MS + 1),
    "a new call succeeds": _late,
    "an unreadable record": lambda on, epoch: on.append(None, raw=b"?", key=b"w"),
}


def workflow_grid() -> Grid:
    def cell(phase: str, event: str) -> str:
        ledger = _workflow(phase, deadline_ms=LEASE_MS if event == "the deadline passes" else None)
        found = ledger.partition.workflow("w")
        epoch = 0 if found is None else found.header.epoch
        before = [] if found is None else [trouble for _, trouble in found.list_open_incidents()]
        WORKFLOW_EVENTS[event](ledger, epoch)
        found = ledger.partition.workflow("w")
        if found is None:
            return ""
        after = found.header.phase.value
        if found.header.epoch != epoch:
            after = f"{after}, epoch + {found.header.epoch - epoch}"
        return change(phase, after, before, [trouble for _, trouble in found.list_open_incidents()])

    return grid("event", [phase.value for phase in Phase], WORKFLOW_EVENTS, cell)


# --- a child, in its parent -------------------------------------------------------------------------------------------

CHILD_STATES = ("running with its parent", "DUE", "DEAD", "UNDONE", "LOSS", "LOSS, by an operator")
ANSWERS = ("COMPENSATED", "CLOSED_WITH_LOSS", "TURNED")


def _answer(ledger: Ledger, closed_as: str, as_of: int) -> None:
    answer = WorkflowEvent("w", 0, WorkflowStatus.CHILD_CLOSED, writer=Party.PROCESSOR, child_workflow_id="c")
    named = {CHILD_STARTED_OFFSET: "1", AS_OF: str(as_of)}
    ledger.append(replace(answer, closed_as=closed_as, attributes=named))


def _child(ledger: Ledger) -> Step:
    return ledger.step("child/1/c")


def _parent(state: str) -> Ledger:
    ledger = Ledger()
    ledger.start()
    ledger.append(WorkflowEvent("w", 0, WorkflowStatus.CHILD_STARTED, child_workflow_id="c"))
    if state == "running with its parent":
        return ledger
    ledger.report(WorkflowStatus.FAILED)
    ends = {"DEAD": "TURNED", "UNDONE": "COMPENSATED", "LOSS": "CLOSED_WITH_LOSS", "LOSS, by an operator": "TURNED"}
    if state in ends:
        _answer(ledger, ends[state], 50)
    if state.endswith("operator"):
        ledger.resolve("child/1/c", Decision.ACCEPT_LOSS, writer=Party.PERSON)
    return ledger


def child_grid() -> Grid:
    def cell(state: str, event: str) -> str:
        ledger = _parent(state)
        before = _child(ledger)
        if event.startswith("child reports"):
            _answer(ledger, event.split()[2].strip(","), 10 if event.endswith("outdated") else 99)
        elif event == "the parent fails":
            ledger.report(WorkflowStatus.FAILED)
        else:
            ledger.resolve("child/1/c", Decision(event.removeprefix("operator: ")), writer=Party.PERSON)
        after = _child(ledger)
        old, new = (step.undo.state.value.upper() if step.undo is not None else "" for step in (before, after))
        return change(old, new, before.incidents, after.incidents)

    answers = [f"child reports {answer}" for answer in ANSWERS]
    people = [f"operator: {decision.value}" for decision in (Decision.RETRY, Decision.ACCEPT_LOSS)]
    events = ["the parent fails", *answers, "child reports COMPENSATED, outdated", *people]
    return grid("event", CHILD_STATES, events, cell)


# --- the breaker of a tool --------------------------------------------------------------------------------------------

CONFIG = config.BreakerConfig(failures=2, pause_ms=1_000, pause_cap_ms=60_000)
BREAKERS = ("CLOSED", "CLOSED, one failed", "OPEN", "HALF-OPEN")


def _breaker(state: str) -> circuit_breaker.Breaker:
    breaker = circuit_breaker.CLOSED
    for name in {"CLOSED": (), "CLOSED, one failed": ("a",)}.get(state, ("a", "b")):
        breaker = circuit_breaker.after_failure(breaker, name, 1_000, 1_000, "no", CONFIG)
    return breaker


def _state(breaker: circuit_breaker.Breaker, now_ms: int) -> str:
    if not breaker.is_open:
        return "CLOSED" + ", one failed" * len(breaker.failed)
    return "HALF-OPEN" if now_ms >= breaker.retry_at_ms else f"OPEN for {breaker.retry_at_ms - now_ms} ms"


def breaker_grid() -> Grid:
    def cell(state: str, event: str) -> str:
        now_ms = 2_500 if state == "HALF-OPEN" else 1_500
        before = _breaker(state)
        match event:
            case "an undo of another workflow failed":
                after = circuit_breaker.after_failure(before, "z", now_ms, now_ms, "no", CONFIG)
            case "an undo of the same workflow failed":
                after = circuit_breaker.after_failure(before, "a", now_ms, now_ms, "no", CONFIG)
            case "an undo that started before the breaker opened failed":
                after = circuit_breaker.after_failure(before, "z", 900, now_ms, "no", CONFIG)
            case "an undo succeeded":
                after = circuit_breaker.after_success(before, now_ms)
            case "an operator resets the breaker":
                after = circuit_breaker.after_operator_retry(before, "ann", now_ms)
            case _:
                now_ms = max(now_ms, before.retry_at_ms)
                return "" if _state(before, now_ms) == state else _state(before, now_ms)
        return "" if _state(after, now_ms) == _state(before, now_ms) else _state(after, now_ms)

    events = (
        "an undo of another workflow failed",
        "an undo of the same workflow failed",
        "an undo that started before the breaker opened failed",
        "an undo succeeded",
        "an operator resets the breaker",
        "the pause ends",
    )
    return grid("event", BREAKERS, events, cell)
