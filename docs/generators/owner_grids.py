"""State tables for undo ownership: the idempotency registry's replies, and the ownership check on the ledger."""

from __future__ import annotations

from collections.abc import Mapping

from docs.generators.state_grids import Grid, grid
from tests.support.compensator_harness import AS_OF, entry, run_of

from amends.compensators.core.effects import LedgerEntry
from amends.compensators.core.idempotency_registry import ClaimRequest, Closing, MemoryRegistry, State
from amends.compensators.core.ownership import Lost, Owned, Released, check_undo_ownership
from amends.schemas.attributes.undos import COVERED_BY
from amends.schemas.facts import (
    Decision,
    LedgerEvent,
    Party,
    Resolution,
    StepEvent,
    StepStatus,
    Timeout,
    TimeoutKind,
    UndoEvent,
    UndoStatus,
    WorkflowEvent,
    WorkflowStatus,
)

# --- the registry -----------------------------------------------------------------------------------------------------

ENTRIES = ("no entry", "CLAIMED 1, own", "CLAIMED 1", "CLAIMED 1, lease expired", "FAILED 1", "IN_DOUBT 1", "DONE by 1")


def registry_grid() -> Grid:
    def cell(entry: str, verb: str) -> str:
        now = [0]
        registry = MemoryRegistry(lambda: now[0])
        if entry != "no entry":
            owner = "me" if entry.endswith("own") else "another"
            registry.claim_now((ClaimRequest("key", 1, owner, 1_000),))
            state = State[entry.split()[0]]
            if state is not State.CLAIMED:
                closing = Closing(1, UndoStatus.UNDONE, owner) if state is State.DONE else None
                registry.settle_now("key", 1, 1, state, closing)
            now[0] = 2_000 if entry.endswith("expired") else 1
        match verb.split():
            case ["claim", attempt]:
                return type(registry.claim_now((ClaimRequest("key", int(attempt), "me", 1_000),))[0]).__name__
            case ["renew", *_]:
                return _yes(registry.renew_now("key", 1, 1, 1_000))
            case [_, *_, fence]:
                return _yes(registry.settle_now("key", 1, 1 if fence == "fence" else 7, State.FAILED, None))
        raise AssertionError(verb)

    verbs = (
        "claim 0",
        "claim 1",
        "claim 2",
        "renew 1",
        "settle 1, with the current fence",
        "settle 1, with a stale token",
    )
    return grid("operation", ENTRIES, verbs, cell)


def _yes(done: bool) -> str:
    return "done" if done else "rejected"


# --- the read back ----------------------------------------------------------------------------------------------------


def _undo(status: UndoStatus, attempt: int, generation: int = 1) -> UndoEvent:
    return UndoEvent("w", "s1", generation, attempt, status, "another")


def _resolution(decision: Decision, writer: Party = Party.PERSON, step: str | None = "s1") -> Resolution:
    return Resolution("w", decision, writer, "ann", step_id=step)


FOUND: Mapping[str, LedgerEvent | None] = {
    "nothing relevant": WorkflowEvent("w", 0, WorkflowStatus.HEARTBEAT),
    "another compensator's STARTED for this attempt": _undo(UndoStatus.STARTED, 2),
    "any event of a later attempt": _undo(UndoStatus.STARTED, 3),
    "any event of a later generation": _undo(UndoStatus.STARTED, 0, 2),
    "this attempt's outcome: UNDONE or NOTHING_TO_UNDO": _undo(UndoStatus.UNDONE, 2),
    "this attempt's outcome: FAILED, UNKNOWN or RELEASED": _undo(UndoStatus.FAILED, 2),
    "this attempt's lease expired": Timeout("w", TimeoutKind.UNDO, 0, 1, 1, step_id="s1", generation=1, undo_attempt=2),
    "UNDONE of an earlier attempt": _undo(UndoStatus.UNDONE, 1),
    "NOTHING_TO_UNDO or FAILED of an earlier attempt": _undo(UndoStatus.NOTHING_TO_UNDO, 1),
    "UNDONE of an earlier generation": _undo(UndoStatus.UNDONE, 4, 0),
    "STARTED of an undo that may cover this one, or be covered by it": UndoEvent(
        "w", "s9", 0, 0, UndoStatus.STARTED, "another", attributes={COVERED_BY: "s1"}
    ),
    "an unreadable record": None,
    "a step of the workflow started": StepEvent("w", "s9", "p", 0, StepStatus.STARTED, "tool"),
    "the workflow failed in the epoch of the command": WorkflowEvent("w", 1, WorkflowStatus.FAILED),
    "the workflow failed in an earlier epoch": WorkflowEvent("w", 0, WorkflowStatus.FAILED),
    "the undo window is closing or has closed": Timeout("w", TimeoutKind.WINDOW, 0, 1, 1, step_id="s1"),
    "an operator decision on this undo": _resolution(Decision.ACCEPT_LOSS),
    "an operator decision on the whole plan": _resolution(Decision.REPLAY_PLAN, step=None),
    "a repeated probe found another step's effect": Resolution(
        "w", Decision.PRESENT, Party.COMPENSATOR, "another", step_id="s9", probe_number=1
    ),
    "other evidence from a probe": _resolution(Decision.PRESENT, Party.COMPENSATOR),
}


def ownership_grid() -> Grid:
    own = entry("s1", attempt=2, generation=1)

    def cell(_: str, found: str) -> str:
        events = [LedgerEntry(AS_OF + 1, FOUND[found])]
        match check_undo_ownership(run_of(own), own, "me", AS_OF + 2, events):
            case Owned():
                return "owned: the undo runs"
            case Released():
                return "released: the command is outdated, so nothing runs and no attempt is counted"
            case Lost(closed=True):
                return "lost, and the undo is closed"
            case Lost():
                return "lost: nothing runs and nothing is written"

    return grid("event between the command's `as_of` and the compensator's STARTED", ["the attempt is"], FOUND, cell)
