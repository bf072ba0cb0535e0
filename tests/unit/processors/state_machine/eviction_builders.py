"""Builds ledgers with a workflow that has succeeded or has been evicted."""

from __future__ import annotations

from tests.support.partition_ledger import Ledger, contract_of

from amends.processors.model.config import PartitionConfig
from amends.schemas.facts import Party, WorkflowEvent, WorkflowStatus

GRACE_MS = 60_000
CONFIG = PartitionConfig(grace_ms=GRACE_MS)
PAY = contract_of("pay")


def succeeded(ledger: Ledger | None = None, step: str = "pay") -> Ledger:
    ledger = ledger or Ledger(CONFIG)
    start = ledger.start()
    ledger.did(step, PAY, workflow_offset=start)
    ledger.append(WorkflowEvent("w", 0, WorkflowStatus.SUCCEEDED, workflow_offset=start))
    return ledger


def other_event(ledger: Ledger) -> None:
    """An event of somebody else: it is the ledger's time that passes."""
    ledger.append(WorkflowEvent("other", 0, WorkflowStatus.STARTED, lease_ms=10 * GRACE_MS))


def forgotten(ledger: Ledger | None = None) -> Ledger:
    ledger = succeeded(ledger)
    ledger.now_ms += GRACE_MS + 1
    other_event(ledger)
    return ledger


def rolled_back(offset: int) -> WorkflowEvent:
    return WorkflowEvent(
        "w", 0, WorkflowStatus.ROLLBACK_REQUESTED, workflow_offset=offset, writer=Party.PERSON, by="ann"
    )
