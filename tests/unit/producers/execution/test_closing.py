"""A process that exits right after a workflow has ended still writes that workflow's queued events."""

import threading
from contextlib import suppress

from amends.producers import Runtime, workflow
from amends.producers.extension import handle_of
from amends.producers.extension.model import Unwritten
from amends.producers.settings import ProducerSettings
from amends.producers.testing import MemoryLedger
from amends.schemas.facts import WorkflowEvent, WorkflowStatus


class SlowLedger(MemoryLedger):
    """Acknowledges background writes from another thread, and refuses them once it is closed, as Kafka's does."""

    def __init__(self):
        super().__init__()
        self.is_closed, self.sending = False, []

    def send(self, event, on_written):
        if self.is_closed:
            return
        self.sending.append(threading.Timer(0.02, super().send, (event, on_written)))
        self.sending[-1].start()

    def close(self):
        self.is_closed = True
        for timer in self.sending:
            timer.join()


def interrupt_after_notes(runtime, count):
    with suppress(KeyboardInterrupt), workflow("trip", runtime=runtime) as trip:
        handle = handle_of(trip)
        handle.wait(lambda: handle.status is not None, 60_000)
        for number in range(count):
            handle.queue(WorkflowEvent("trip", 0, WorkflowStatus.HEARTBEAT, attributes={"note": str(number)}))
        raise KeyboardInterrupt


def test_closing_writes_every_queued_event_in_order():
    ledger = SlowLedger()
    runtime = Runtime(ProducerSettings(), ledger)
    interrupt_after_notes(runtime, 3)
    runtime.close()
    *_, first, second, third, last = ledger.all_events()
    assert [each.attributes.get("note") for each in (first, second, third)] == ["0", "1", "2"]
    assert last.error.type == "builtins.KeyboardInterrupt"


def test_closing_warns_of_the_events_that_it_cannot_write(caplog):
    ledger = SlowLedger()
    ledger.fault = lambda event: Unwritten("the broker is down") if "note" in event.attributes else None
    runtime = Runtime(ProducerSettings(), ledger)
    interrupt_after_notes(runtime, 2)
    runtime.close()
    assert "workflow 'trip': closing before the ledger has 3 of its events" in caplog.text
