"""Decisions whose signature a processor judges, and their outcomes in the audit trail."""

from amends.console.store import AuditQuery
from amends.console.store.audit.trail import Trail
from amends.console.store.audit.verdicts import correct_verdicts
from amends.kafka.records import Record
from amends.schemas.commands import Incident, IncidentState
from amends.schemas.facts import Party, WorkflowEvent, WorkflowStatus
from amends.schemas.rules.incident_decisions import UNVERIFIED_DECISION
from amends.schemas.serialization.codec import encode
from amends.schemas.topics import DAY_MS


def request(ledger, name):
    """Finish a workflow, and return an operator's request to roll it back."""
    started = len(ledger.entries)
    ledger.order(name, end="SUCCEEDED")
    return WorkflowEvent(
        name, 0, WorkflowStatus.ROLLBACK_REQUESTED, writer=Party.PERSON, by="ann", workflow_offset=started
    )


def outcomes(store, records, now_ms):
    store.ingest(records)
    store.write_note("as_of_ms", str(now_ms + 10_000))
    assert correct_verdicts(store, Trail(store), now_ms, 30 * DAY_MS)
    return {row.workflow_id: row.outcome for row in store.audit(AuditQuery()).rows}


def ignoring(ledger, offset):
    """Return the open incident of a processor that has ignored the decision at an offset."""
    incident = Incident(
        incident_id="ignored",
        kind=UNVERIFIED_DECISION,
        state=IncidentState.OPEN,
        version=1,
        summary="",
        detail="",
        partition=0,
        folded_to=offset,
        opened_at_ms=ledger.now_ms,
        attributes={"offset": str(offset)},
    )
    return Record(ledger.config.topics.incidents, 0, 10_000, ledger.now_ms, b"ignored", encode(incident))
