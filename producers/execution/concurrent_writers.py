"""Tracks whether other processes may be running the same workflow, and how much of the ledger to read for them.

A process that resumes a workflow cannot know whether its predecessor has stopped. The predecessor learns of the resume
from the status record. A process that has written nothing for a lease is assumed to be gone (assumption A1), and the
ledger is then not read again until a status record shows another resume.
"""

from __future__ import annotations

from amends.producers.execution import clock
from amends.producers.model.ledger import History
from amends.schemas.facts import Party, StepEvent, WorkflowEvent
from amends.schemas.keys import is_attempt_of


class ConcurrentWriters:
    """One scope's knowledge of other writers. Not thread-safe: the caller holds the scope's lock.

    Attributes:
        read_to: The offset up to which all events of other writers are known.
    """

    def __init__(self, instance: str, lease_ms: int, started_offset: int) -> None:
        self.read_to = started_offset
        self._instance = instance
        self._lease_ms = lease_ms
        self._answered = started_offset
        self._seen_at_ms: int | None = None  # `elapsed_ms` of the last sign of another writer; None if there is none
        self._resumed = False
        self._rival_calls: History = ()  # the step events that were last read of another live agent

    def may_write(self) -> bool:
        """Return whether another process may have written events that have not been read."""
        return self._seen_at_ms is not None

    def observe_status(self, answers_offset: int, *, resumed: bool) -> None:
        """Handle a status record that confirms the workflow STARTED at `answers_offset`."""
        if resumed and not self._resumed:
            self._seen_at_ms = clock.elapsed_ms()
            self._resumed = True
        if answers_offset > self._answered:
            if self._seen_at_ms is None:
                self.read_to = answers_offset
            self._seen_at_ms = clock.elapsed_ms()
            self._answered = answers_offset

    def written(self, history: History, to_offset: int, since_ms: int | None = None) -> History:
        """Note that `history` was read up to `to_offset`, and return the events in it that this scope did not write.

        The result begins with the calls that were read last. Of two calls that this scope makes in parallel,
        only the first to read would otherwise learn of them.

        Args:
            since_ms: A time before the event at `to_offset` was written, or None if unknown. The read shows that other
                writers were inactive up to this time, not up to the time of the read.
        """
        theirs = tuple((offset, event) for offset, event in history if not self._is_ours(event))
        earlier = self._rival_calls
        of_agents = tuple((offset, event) for offset, event in theirs if _is_of_agent(event))
        if of_agents:
            self._seen_at_ms = clock.elapsed_ms()
            if calls := tuple((offset, event) for offset, event in of_agents if isinstance(event, StepEvent)):
                self._rival_calls = calls
        elif self._seen_at_ms is not None and since_ms is not None and since_ms - self._seen_at_ms > self._lease_ms:
            self._seen_at_ms = None
            self._rival_calls = ()
        self.read_to = max(self.read_to, to_offset)
        return earlier + theirs

    def _is_ours(self, event: object) -> bool:
        if isinstance(event, StepEvent):
            return is_attempt_of(event.attempt, self._instance)
        return isinstance(event, WorkflowEvent) and event.instance == self._instance


def _is_of_agent(event: object) -> bool:
    return isinstance(event, StepEvent | WorkflowEvent) and event.writer is Party.AGENT
