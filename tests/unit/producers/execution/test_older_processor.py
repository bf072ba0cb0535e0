"""An agent refuses a processor of an earlier release. Here no lookup is possible, so only the status record tells."""

import pytest

from amends.producers import ProducerSettings, workflow
from amends.producers.testing import memory_runtime
from amends.schemas._record import replace
from amends.schemas.attributes.workflows import IF_BEGUN_BY
from amends.schemas.facts import WorkflowStatus
from amends.tools import LedgerUnavailable, compensable

PATIENT = ProducerSettings(standing_within_ms=600_000)


@pytest.fixture
def charges():
    return []


@pytest.fixture
def charge(charges):
    tool = compensable("shop.charge")(lambda: charges.append(1))
    tool.undo()(charges.pop)
    return tool


@pytest.fixture
def ledger(monkeypatch):
    with memory_runtime(PATIENT) as memory:
        publish = memory.ledger.publish_status
        monkeypatch.setattr(memory.ledger, "publish_status", lambda status: publish(replace(status, attributes={})))
        yield memory.ledger


@pytest.mark.parametrize("on_existing", ["refuse", "retry"])
def test_nothing_is_called_and_the_start_is_withdrawn(ledger, charge, charges, on_existing):
    with pytest.raises(LedgerUnavailable, match="Upgrade the servers"), workflow("w", on_existing=on_existing):
        charge()
    assert charges == []
    assert IF_BEGUN_BY in ledger.events("w")[-1].attributes


def test_a_refused_resume_leaves_the_workflow_open(ledger, charge, charges):
    with pytest.raises(LedgerUnavailable, match="Upgrade the servers"), workflow("w", on_existing="resume"):
        charge()
    assert charges == []
    assert WorkflowStatus.FAILED not in [event.status for event in ledger.events("w")]


async def test_an_async_workflow_is_refused_too(ledger, charge, charges):
    with pytest.raises(LedgerUnavailable, match="Upgrade the servers"):
        async with workflow("w", on_existing="retry"):
            charge()
    assert charges == []


def test_the_run_stays_refused_when_a_new_processor_takes_it_over(ledger, charge, charges, monkeypatch):
    def job():
        with pytest.raises(LedgerUnavailable, match="Upgrade the servers"):
            charge()
        monkeypatch.undo()
        ledger._publish_status("w")
        charge()

    with pytest.raises(LedgerUnavailable, match="Upgrade the servers"):
        workflow.run("w")(job)()
    assert charges == []
