"""The headers of the processor's output: CloudEvents ids, and the origin of a dead letter."""

from tests.support.partition_ledger import Ledger, contract_of

from amends.processors.model.config import PartitionConfig
from amends.processors.state_machine.partition import Partition
from amends.schemas.facts import StepStatus, UndoEvent, UndoStatus, WorkflowStatus
from amends.schemas.serialization.codec import decode


def rolled_back(workflow_id="w", partition=0):
    """A rollback with a status record, probes and undos, at the same offsets and times in any partition."""
    ledger = Ledger(PartitionConfig(lanes=frozenset({"default", "stock"})), workflow_id=workflow_id)
    ledger.partition = Partition(partition, ledger.config)
    ledger.start()
    ledger.did("pay", contract_of("pay", attempts_max=1))
    ledger.did("hold", contract_of("hold", lane="stock"))
    ledger.started("label", contract_of("label", probe=True))
    ledger.ended("label", StepStatus.UNKNOWN)
    ledger.report(WorkflowStatus.FAILED)
    ledger.wait(2_000)
    return ledger


def test_distinct_records_have_distinct_cloudevents_ids_within_and_across_partitions():
    records = [*rolled_back("ada", 0).raw, *rolled_back("bob", 1).raw]
    assert len({record.topic for record in records}) >= 2
    values = {}
    for record in records:
        headers = dict(record.headers)
        values.setdefault((headers["ce_source"], headers["ce_id"]), set()).add(record.value)
    assert [key for key, found in values.items() if len(found) > 1] == []


def test_the_dead_letter_of_an_undo_locates_the_ledger_event_that_ended_it():
    ledger = Ledger()
    ledger.start()
    ledger.did("pay", contract_of("pay", attempts_max=1))
    ledger.report(WorkflowStatus.FAILED)
    ledger.undo("pay", UndoStatus.STARTED)
    ledger.undo("pay", UndoStatus.FAILED)

    (letter,) = (record for record in ledger.raw if record.topic == "dlq.amends.undo.default")
    headers = {name.removeprefix("__dlq.errors."): value.decode() for name, value in letter.headers}
    assert (headers["topic"], headers["partition"], headers["amends-lane"]) == ("amends.ledger", "0", "default")
    cause = decode(ledger.entries[int(headers["offset"])].value)
    assert isinstance(cause, UndoEvent)
    assert (cause.step_id, cause.status) == ("pay", UndoStatus.FAILED)
