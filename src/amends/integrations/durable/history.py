"""Finds the earlier attempts of an activity without reading its workflow's whole history each time.

A process remembers where each activity's events begin and how far it has read. This only saves reads: a process that
has forgotten a workflow reads it from its start.
"""

from __future__ import annotations

import threading
from collections import OrderedDict
from collections.abc import Generator
from typing import Any
from weakref import WeakKeyDictionary

from amends.integrations.durable.model import call_group
from amends.producers import Runtime
from amends.producers.extension.model import OLDEST, Effect, History, HistoryGone, ReadHistory, filter_by_run
from amends.schemas.attributes.calls import OWN_KEY
from amends.schemas.facts import LedgerEvent, StepEvent, WorkflowEvent

WORKFLOWS_MAX = 2_000

HistoryFlow = Generator[Effect, Any, History]


def read_flow(from_offset: int, to_offset: int) -> HistoryFlow:
    """Read as much of an offset range as the ledger still has. An engine's workflow can outlast the retention."""
    history: History
    try:
        history = yield ReadHistory(from_offset, to_offset)
    except HistoryGone:
        history = yield ReadHistory(OLDEST, to_offset)
    return tuple(history)


def _groups(event: StepEvent) -> list[str]:
    """Return the names by which a later call may look for a step: its call group, and its caller's own key."""
    return [name for name in (call_group(event.call_id), event.attributes.get(OWN_KEY)) if name]


class RunIndex:
    """Where the calls of one workflow run are in the ledger. Thread-safe."""

    def __init__(self, workflow_offset: int) -> None:
        self.workflow_offset = workflow_offset
        self._lock = threading.Lock()
        self._read_to = workflow_offset
        self._first: dict[str, int] = {}  # call group -> the offset of its first event
        self._children: dict[int, LedgerEvent] = {}  # the events about child workflows, by offset

    def find_flow(self, group: str, to_offset: int) -> HistoryFlow:
        """Return the events up to `to_offset` that are about the calls of `group` or about child workflows."""
        with self._lock:
            start = min(self._first.get(group, to_offset), self._read_to + 1)
        read = (
            filter_by_run((yield from read_flow(start, to_offset)), self.workflow_offset) if start < to_offset else ()
        )
        steps: set[str] = set()
        with self._lock:
            for offset, event in read:
                if isinstance(event, StepEvent) and event.call_id:
                    for each in _groups(event):
                        self._first.setdefault(each, offset)
                        if each == group:
                            steps.add(event.step_id)
                elif isinstance(event, WorkflowEvent) and event.child_workflow_id:
                    self._children[offset] = event
            self._read_to = max(self._read_to, to_offset)
            found = {offset: event for offset, event in read if getattr(event, "step_id", None) in steps}
            return tuple(sorted((found | self._children).items(), key=lambda entry: entry[0]))


class JoinedRuns:
    """The workflow runs that a process has joined most recently. Thread-safe."""

    def __init__(self) -> None:
        self._lock = threading.Lock()
        self._runs: OrderedDict[str, RunIndex] = OrderedDict()

    def get(self, workflow_id: str) -> RunIndex | None:
        """Return the run of a workflow id, if it is remembered."""
        with self._lock:
            return self._runs.get(workflow_id)

    def add(self, workflow_id: str, workflow_offset: int) -> RunIndex:
        """Remember a run, unless another run of the id is remembered. Return the one that is."""
        with self._lock:
            index = self._runs.get(workflow_id) or self._runs.setdefault(workflow_id, RunIndex(workflow_offset))
            self._runs.move_to_end(workflow_id)
            if len(self._runs) > WORKFLOWS_MAX:
                self._runs.popitem(last=False)
            return index

    def ids(self) -> list[str]:
        """Return the ids of the remembered workflows."""
        with self._lock:
            return list(self._runs)


_JOINED: WeakKeyDictionary[Runtime, JoinedRuns] = WeakKeyDictionary()


def joined_runs(runtime: Runtime) -> JoinedRuns:
    """Return the runs that this process has joined on a runtime's ledger."""
    return _JOINED.get(runtime) or _JOINED.setdefault(runtime, JoinedRuns())
