"""The states of a run, and the request for it. No I/O.

| State | Meaning | Can become |
|---|---|---|
| NEW | The run has not started. | RUNNING, REFUSED |
| REFUSED | Its workflow could not be opened, so nothing ran. | |
| RUNNING | It can make calls. | ENDING |
| ENDING | The framework has returned or raised, and the verdict is being found. | PAUSED, KEPT_OPEN, ENDED |
| PAUSED | Its task waits for a resume. | ENDED, if another run has taken the task |
| KEPT_OPEN | Its task waits for the thread's next message. | ENDED, also if the task was rolled back meanwhile |
| ENDED | Its task has succeeded or failed, or was left to its lease. | |
"""

from __future__ import annotations

from dataclasses import dataclass
from enum import Enum, auto


class State(Enum):
    """See the table above."""

    NEW = auto()
    REFUSED = auto()
    RUNNING = auto()
    ENDING = auto()
    PAUSED = auto()
    KEPT_OPEN = auto()
    ENDED = auto()


NEXT: dict[State, tuple[State, ...]] = {
    State.NEW: (State.RUNNING, State.REFUSED),
    State.RUNNING: (State.ENDING,),
    State.ENDING: (State.PAUSED, State.KEPT_OPEN, State.ENDED),
    State.PAUSED: (State.ENDED,),
    State.KEPT_OPEN: (State.ENDED,),
}


@dataclass(frozen=True, slots=True)
class Request:
    """The arguments of `Protection.run`. `paused_by` names the only pause that the run may end."""

    thread: str | None = None
    task: str | None = None
    previous: str | None = None
    resuming: bool = False
    workflow_id: str | None = None
    is_first: bool = False
    may_be_unsaved: bool = False
    previous_id: str | None = None
    paused_by: str | None = None
