"""Which task a run belongs to, and what becomes of its thread's other tasks. No I/O.

A *thread* is a conversation, a *task* is the work for one of its messages, and a *run* is one invocation of the agent.
A start reads, decides and acts:

1. The adapter reports what its framework knows, which becomes an `Arrival`. If a framework has one entry point for
   messages, approvals and the Retry button, `read_intent` tells them apart first.
2. `decide` chooses the run's task, or refuses the run. After a lost race, the start reads and decides again. So does a
   run that began during an outage, before its first side effect.
3. Once the run's task is in the thread's index, `decide_fate` says what to do about each other task. This comes last,
   so that of two tasks that start together, the later one sees the other.

`begin.task_choice` and `earlier_tasks` carry the decisions out.
`tests/unit/integrations/agents/conversation/test_decisions.py` has them as tables.

During an outage, a run waits at its start if even its answer decides on other work. That applies to a resume, an edit,
a run inside another workflow, a later turn without a thread, a message at a LangGraph pause, and an agent with
`keep_open`, `requires`, `on_existing` or a fixed `workflow_id`.

A turn that only talks or reads during an outage does not end a pause.
"""

from __future__ import annotations

import hashlib
import itertools
from collections.abc import Callable, Iterator
from enum import Enum, auto
from typing import NamedTuple, Protocol

from amends.integrations.agents.conversation.task_state import ACTIVE, KEPT, ROLLED_BACK, TaskEvents, TaskState
from amends.integrations.agents.conversation.turns import name_pause
from amends.schemas._record import Record


class TaskName(NamedTuple):
    """A task's workflow id, and the id that the framework stores for it."""

    id: str
    task: str | None


class Thread(Protocol):
    """What amends knows of a thread's tasks. A decision asks only for what it needs, because each answer is a read."""

    def find_state(self, id: str) -> TaskState: ...

    def read_events(self, id: str) -> TaskEvents: ...

    def list_open(self) -> list[TaskName]:
        """Return this agent's open tasks, newest first."""
        ...

    def list_continued(self) -> list[str]:
        """Return the recent tasks that have had more than one run."""
        ...

    def list_answers_to(self, interrupted: tuple[str, ...]) -> list[str]:
        """Return the answered tasks that have gone on with the same work as these. Only `undo_for` records that."""
        ...


class Arrival(Record):
    """A request to run the agent, as its framework and its options describe it."""

    own: TaskName  # the task to resume, or else an unused one
    name: Callable[[str], TaskName]  # gives a task id its workflow id
    unused_task: str  # a random task id
    previous: TaskName | None = None  # the task with which the stored conversation ends
    message: str = ""  # the application's id of the message, from `answering`
    can_name_tries: bool = True  # false if the workflow ids leave out the task's id
    may_regenerate: Callable[[], bool] | None = None  # whether the user wants another answer to an answered message
    is_chat: bool = False
    fences_talk: bool = False  # a chat that has not chosen another `overlap`
    keeps_tasks_open: bool = False  # the agent has `keep_open`, so this message may continue a task
    may_be_unsaved: bool = False  # the stored conversation may not name that task
    discards_pause: bool = False  # the framework drops the previous task's interrupt at a new message
    discards_kept_task: bool = False  # or drops the task although it is kept open
    # These describe a resume.
    is_resume: bool = False
    continues_turns: bool = False  # the agent has `chat="keep"`
    retry: str = ""  # set if the adapter has gone back to before an undone task's calls; equal for a second click
    approves_nothing: bool = False  # in a chat, the input declines every waiting call, or is a new message
    is_message: bool = False  # it is the latter
    response: str | None = None  # the model's response whose pause it answers


class Action(Enum):
    """What a run does."""

    BEGIN = auto()  # It begins the task.
    RESUME = auto()  # It goes on from a checkpoint. The processor refuses that if the task has ended or is running.
    CONTINUE = auto()  # Its message is the next turn of a task that is kept open.
    END_FIRST = auto()  # It ends this earlier try, and decides again. If that try is alive, the run is a duplicate.
    WAIT = auto()  # It is refused until the task's rollback has finished.
    REFUSE_DUPLICATE = auto()
    REFUSE_FOR_GOOD = auto()  # The task was not entirely undone, or an operator has rolled it back.
    # Only `read_intent` returns these.
    RETRY = auto()  # It begins a task from before the undone calls, if the framework can go back there. See `retries`.
    SHOW = auto()  # Nothing is left to run, as at a second click on Approve. The framework returns its state.


class Decision(NamedTuple):
    """An action, and the task that it concerns."""

    action: Action
    name: TaskName
    message: str = ""  # what the task answers
    previous: TaskName | None = None
    running: tuple[str, ...] = ()  # tasks that may yet be kept open for this message, so it must not run beside them
    continues: tuple[str, ...] = ()  # the interrupted tries at the same request
    undone_tries: tuple[str, ...] = ()  # and the others


_EARLIER_TRY = {
    **dict.fromkeys((*ACTIVE, TaskState.LEFT_OPEN), Action.END_FIRST),
    TaskState.PAUSED: Action.REFUSE_DUPLICATE,
    TaskState.SUCCEEDED: Action.REFUSE_DUPLICATE,
    TaskState.ROLLING_BACK: Action.WAIT,
    TaskState.BARRED: Action.REFUSE_FOR_GOOD,
}
"""What a message gets if an earlier try at it is in its way."""


def decide(arrival: Arrival, thread: Thread) -> Decision:
    """Choose a run's task."""
    own = arrival.own
    if not arrival.is_resume:
        return _begin(arrival, thread, arrival.message, arrival.previous)
    if arrival.retry:
        return _begin(arrival, thread, arrival.message or arrival.retry, own)
    own, continues = _skip_interrupted(own, arrival, thread) if arrival.continues_turns else (own, ())
    is_stopped_turn = arrival.continues_turns and thread.find_state(own.id) is TaskState.STOPPED
    if is_stopped_turn and arrival.can_name_tries and thread.read_events(own.id).has_cut_off_call:
        return Decision(Action.END_FIRST, own)  # a resume would take the probe's finding for the call's result
    if continues and thread.find_state(own.id) is TaskState.UNKNOWN and not arrival.is_message:
        return Decision(Action.BEGIN, own, continues[-1], arrival.own, continues=continues)
    if arrival.approves_nothing and _is_pause_over(own.id, arrival, thread):  # or else the chat could never go on
        # A decline is named after its task, so that a second click is a duplicate.
        return _begin(arrival, thread, arrival.message if arrival.is_message else next(name_tries(own.id)), arrival.own)
    return Decision(Action.RESUME, own, previous=arrival.previous, continues=continues)


def _skip_interrupted(name: TaskName, arrival: Arrival, thread: Thread) -> tuple[TaskName, tuple[str, ...]]:
    """Return the task that continues a task, or that task itself, and the interrupted ones on the way.

    Its id follows from the interrupted one's, so Retry, a resend and a later approval all arrive at the same task.
    """
    skipped = []
    while arrival.can_name_tries and thread.find_state(name.id) in KEPT:
        skipped.append(name.id)
        name = arrival.name(next(name_tries(name.id)))
    return name, tuple(skipped)


def _is_pause_over(id: str, arrival: Arrival, thread: Thread) -> bool:
    state = thread.find_state(id)
    if state is TaskState.SUCCEEDED and not arrival.is_message:  # a decline must not contradict an earlier approval
        events = thread.read_events(id)
        return events.pause_reason is not None and name_pause(events.turn, arrival.response) not in events.answered
    return state in (*ROLLED_BACK, TaskState.UNKNOWN, TaskState.STOPPED, TaskState.SUCCEEDED)


def _begin(arrival: Arrival, thread: Thread, message: str, previous: TaskName | None) -> Decision:
    if message and arrival.can_name_tries:
        continues: tuple[str, ...] = ()
        undone: tuple[str, ...] = ()
        for task in name_tries(message):
            name, skipped = _skip_interrupted(arrival.name(task), arrival, thread)
            continues += skipped
            if not _may_try_again(name.id, arrival, thread):
                break
            undone += (name.id,)
        action = _EARLIER_TRY.get(thread.find_state(name.id), Action.BEGIN)
        if action is Action.BEGIN and continues:  # the user may have typed the message again, and got her answer
            for id in thread.list_answers_to(continues):
                if id not in undone:
                    return Decision(Action.REFUSE_DUPLICATE, TaskName(id, None))
        decision = Decision(action, name, message, previous, continues=continues, undone_tries=undone)
    else:
        name = arrival.name(arrival.unused_task) if arrival.is_resume else arrival.own
        decision = Decision(Action.BEGIN, name, "", previous)
    may_continue = decision.action is Action.BEGIN and arrival.keeps_tasks_open
    return _prefer_open_task(decision, arrival, thread) if may_continue else decision


def _may_try_again(id: str, arrival: Arrival, thread: Thread) -> bool:
    state = thread.find_state(id)
    if state is TaskState.SUCCEEDED and arrival.may_regenerate and arrival.may_regenerate():
        return thread.read_events(id).has_only_talked
    return state is TaskState.UNDONE


def _prefer_open_task(new: Decision, arrival: Arrival, thread: Thread) -> Decision:
    names = [new.previous] if new.previous else []
    if new.message:  # an earlier try at it may have been kept open after an error
        names.append(new.name)
    if arrival.may_be_unsaved:
        names += thread.list_open()
    if new.message:  # if it has continued a task, no task is named after it
        for id in (*thread.list_continued(), *(each.id for each in names)):
            if thread.find_state(id) not in ROLLED_BACK and new.message in thread.read_events(id).answered:
                return Decision(Action.REFUSE_DUPLICATE, TaskName(id, None))
    for name in names:
        if thread.find_state(name.id) is TaskState.KEPT_OPEN and not arrival.discards_kept_task:
            return Decision(Action.CONTINUE, name, new.message)
    busy = (TaskState.RUNNING, TaskState.SILENT)
    return new._replace(running=tuple(each.id for each in names if thread.find_state(each.id) in busy))


def name_tries(message: str) -> Iterator[str]:
    """Yield the task id of each try at a message. Every delivery derives the same ids, and so meets the others."""
    return (digest_name(f"{number}/{message}") for number in itertools.count())


def digest_name(text: str) -> str:
    return hashlib.sha256(text.encode(errors="backslashreplace")).hexdigest()[:32]


# --- the thread's other tasks -----------------------------------------------------------------------------------------


class Fate(Enum):
    """What a run does about another task of its thread, whose late undo could revert the run's own work."""

    LEAVE = auto()  # If it is paused, the run stops before a call that its rollback would revert.
    WATCH = auto()  # The run checks it again before each effect. A chat, or `overlap="refuse"`, refuses the run.
    AWAIT = auto()  # The run waits for its rollback or its next heartbeat. In a chat, only side effects wait long.
    FENCE = auto()  # It may finish talking, but can no longer act, so a double click books once.
    TAKE_OVER = auto()  # Unless it answers within seconds, the run ends it as its lease would.
    ROLL_BACK = auto()  # The run reports its failure, and then waits.
    END_PAUSE = auto()  # The run ends it without its waiting calls, and keeps its work.
    DISCARD_PAUSE = auto()  # The run rolls it back, because nothing can resume it any more.


_FATES = {
    TaskState.RUNNING: Fate.WATCH,
    TaskState.SILENT: Fate.AWAIT,
    TaskState.ROLLING_BACK: Fate.AWAIT,
    TaskState.RESOLVING: Fate.AWAIT,
    TaskState.STOPPED: Fate.ROLL_BACK,
}


class Other(NamedTuple):
    """Another task of the thread, as a run finds it."""

    state: TaskState
    is_previous: bool = False  # the stored conversation ends with it, and is no copy of another thread's
    is_superseded: bool = False  # it belongs to the conversation, and had begun or paused before this new message
    is_idle: bool = False  # it has had neither an effect nor a pause
    keeps_finished: bool = False


def decide_fate(arrival: Arrival, other: Other) -> Fate:
    """Say what becomes of another task."""
    state, is_previous, is_superseded, *_ = other
    is_only_talking = state in ACTIVE and other.is_idle
    if is_only_talking and is_superseded and arrival.fences_talk:
        return Fate.FENCE
    if state is TaskState.STOPPED and other.keeps_finished:
        return Fate.TAKE_OVER
    if state is TaskState.SILENT and is_superseded and arrival.is_chat:
        return Fate.TAKE_OVER
    if is_superseded and state is TaskState.PAUSED:
        if arrival.is_chat:
            return Fate.END_PAUSE
        if is_previous and arrival.discards_pause:
            return Fate.DISCARD_PAUSE
    if is_previous and state is TaskState.KEPT_OPEN and arrival.discards_kept_task:
        return Fate.DISCARD_PAUSE
    return _FATES.get(state, Fate.LEAVE)


# --- input that is no new message -------------------------------------------------------------------------------------


class Continuation(Record):
    """An input that goes on from a stored state, and may be an approval, a decline, Retry or Regenerate."""

    is_empty: bool = False  # it adds nothing, as when a user presses Retry or a server runs a job again
    is_answer: bool = False  # it answers an interrupt
    only_declines: bool = False  # it is nothing but results in place of the waiting calls
    is_stale: bool = False  # it names calls or interrupts from before the state's last pause
    is_finished: bool = False  # the state has nothing left to run
    replaces_turn: bool = False  # a chat has gone back to the user's message


def read_intent(input: Continuation, state: TaskState) -> Action:
    """Say what such an input means, given the state of the task that the stored state belongs to."""
    if input.only_declines and state is not TaskState.PAUSED:
        return Action.BEGIN
    if input.is_stale:
        return Action.REFUSE_DUPLICATE
    if input.is_empty and state in (*ROLLED_BACK, TaskState.UNKNOWN):
        return Action.RETRY
    if input.is_finished and state in (*KEPT, TaskState.SUCCEEDED, TaskState.KEPT_OPEN):
        return Action.SHOW
    if input.is_answer or state is TaskState.KEPT_OPEN:
        return Action.RESUME
    return Action.BEGIN if input.replaces_turn or state is TaskState.SUCCEEDED else Action.RESUME
