"""Builds a partition on which many workflows roll back at once."""

from __future__ import annotations

from tests.support.partition_ledger import Ledger, contract_of

from amends.processors.model.config import BreakerConfig, PartitionConfig
from amends.schemas.contract import Contract
from amends.schemas.facts import (
    WorkflowStatus,
)

TOOL = contract_of("pay", attempts_max=3)
BREAKER = BreakerConfig(failures=5, pause_ms=1_000, pause_cap_ms=8_000, incident_ms=10_000)


def ledger_of(**options: object) -> Ledger:
    return Ledger(PartitionConfig(breaker=BREAKER, **options))  # type: ignore[arg-type]


def start_rollback(ledger: Ledger, name: str, *contracts: Contract) -> None:
    ledger.workflow_id = name
    ledger.start(lease_ms=10_000_000)
    for contract in contracts or (TOOL,):
        ledger.did(f"{name}.{contract.tool_name}", contract)
    ledger.report(WorkflowStatus.FAILED)
