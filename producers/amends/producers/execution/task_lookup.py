"""How a protected agent reads the status of its own and other tasks."""

from __future__ import annotations

from amends.producers.model.ledger import AsksProcessors, Ledger
from amends.schemas.commands import WorkflowEcho


class TaskLookup:
    """Asks the processors, or reads the stored status records if the ledger cannot. Its methods block.

    They raise `LedgerUnavailable` if Kafka or a processor does not answer within `within_ms`.
    """

    def __init__(self, ledger: Ledger, within_ms: int) -> None:
        self.ledger = ledger
        self._asking = ledger if isinstance(ledger, AsksProcessors) else None
        self._within_ms = within_ms

    def find(self, workflow_id: str, thread: str = "", *, is_brief: bool = False) -> WorkflowEcho | None:
        """Return a task's status. Given the key of its `thread`, that also finds a success that has been evicted.

        Args:
            is_brief: The caller can go on without the answer, and gives up soon.
        """
        if self._asking is None:
            return self.ledger.last_status(workflow_id)
        return self._asking.find_task(workflow_id, thread, self._within_ms, is_brief=is_brief)

    def list_thread(self, thread: str, prefix: str, *, joining: str = "", is_vital: bool = False) -> list[WorkflowEcho]:
        """Return the statuses of a thread's latest tasks, and perhaps of other workflows whose ids have this prefix.

        Args:
            joining: A task that has started, and that every later call is to find.
            is_vital: If this takes a scan, a busy cluster must not shorten it.
        """
        found = None if self._asking is None else self._asking.list_tasks(thread, joining, self._within_ms)
        return self.ledger.recent_statuses(prefix, however_many=is_vital) if found is None else found
