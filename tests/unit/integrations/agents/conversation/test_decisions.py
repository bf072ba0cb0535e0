"""The rules that give a run its task, as tables. Each row has a request, the thread's tasks and the decision."""

from itertools import islice

import pytest

from amends.integrations.agents.conversation.decisions import (
    Arrival,
    Continuation,
    Other,
    TaskName,
    decide,
    decide_fate,
    name_tries,
    read_intent,
)
from amends.integrations.agents.conversation.task_state import TaskEvents, TaskState
from amends.integrations.agents.conversation.turns import name_pause

TRIES = dict(zip(islice(name_tries("m"), 3), ("try 1", "try 2", "try 3"), strict=True))


def name(task):
    return TaskName(TRIES.get(task, task if task in ("own", "last") else "new"), task)


class Thread:
    """Each task is its state's name, or that and what its events show."""

    def __init__(self, tasks):
        self.tasks = {id: each if isinstance(each, tuple) else (each, {}) for id, each in tasks.items()}

    def find_state(self, id):
        return TaskState[self.tasks[id][0] if id in self.tasks else "UNKNOWN"]

    def read_events(self, id):
        events = TaskEvents(0)
        vars(events).update(self.tasks[id][1] if id in self.tasks else {})
        return events

    def list_open(self):
        return [TaskName(id, id) for id in self.tasks]

    def list_answers_to(self, interrupted):
        return []

    def list_continued(self):
        return list(self.tasks)


def arrive(**facts):
    return Arrival(name("own"), name, "unused", **facts)


MESSAGE = {"message": "m"}
REGENERATE = {**MESSAGE, "may_regenerate": lambda: True}
KEEP_OPEN = {"keeps_tasks_open": True, "previous": name("last")}
RESUME = {"is_resume": True, "response": "r"}
DECLINE = {**RESUME, "approves_nothing": True}
APPROVED = {"pause_reason": "a later approval", "answered": {name_pause(0, "r")}}

SITUATIONS = {
    "a message without an id": ({}, {}, "BEGIN own"),
    "a first delivery": (MESSAGE, {}, "BEGIN try 1"),
    "a double click": (MESSAGE, {"try 1": "RUNNING"}, "END_FIRST try 1"),
    "a resend after Stop": (MESSAGE, {"try 1": "STOPPED"}, "END_FIRST try 1"),
    "a resend during the rollback": (MESSAGE, {"try 1": "ROLLING_BACK"}, "WAIT try 1"),
    "a resend after two failures": (MESSAGE, {"try 1": "UNDONE", "try 2": "UNDONE"}, "BEGIN try 3"),
    "a resend after the answer": (MESSAGE, {"try 1": "UNDONE", "try 2": "SUCCEEDED"}, "REFUSE_DUPLICATE try 2"),
    "a resend at an approval": (MESSAGE, {"try 1": "PAUSED"}, "REFUSE_DUPLICATE try 1"),
    "a resend after an operator's rollback": (MESSAGE, {"try 1": "BARRED"}, "REFUSE_FOR_GOOD try 1"),
    "ids that leave out the task": ({**MESSAGE, "can_name_tries": False}, {"try 1": "SUCCEEDED"}, "BEGIN own"),
    "Regenerate after mere talk": (REGENERATE, {"try 1": ("SUCCEEDED", {"has_only_talked": True})}, "BEGIN try 2"),
    "Regenerate after a call": (REGENERATE, {"try 1": "SUCCEEDED"}, "REFUSE_DUPLICATE try 1"),
    "a reply to an open task": (KEEP_OPEN, {"last": "KEPT_OPEN"}, "CONTINUE last"),
    "a reply after its expiry": (KEEP_OPEN, {"last": "UNDONE"}, "BEGIN own"),
    "an open task that was not saved": ({**KEEP_OPEN, "may_be_unsaved": True}, {"lost": "KEPT_OPEN"}, "CONTINUE lost"),
    "an open task of another branch": (KEEP_OPEN, {"other": "KEPT_OPEN"}, "BEGIN own"),
    "a reply that arrives twice": (
        KEEP_OPEN | MESSAGE,
        {"last": ("KEPT_OPEN", {"answered": {"m"}})},
        "REFUSE_DUPLICATE last",
    ),
    "an approval": (RESUME, {"own": "PAUSED"}, "RESUME own"),
    "Retry after a rollback": ({**RESUME, "retry": "m"}, {"own": "UNDONE"}, "BEGIN try 1"),
    "Retry, pressed again": ({**RESUME, "retry": "m"}, {"try 1": "SUCCEEDED"}, "REFUSE_DUPLICATE try 1"),
    "Retry after an interruption": ({**RESUME, "continues_turns": True}, {"own": "INTERRUPTED"}, "BEGIN new"),
    "an approval in that retry": (
        {**RESUME, "continues_turns": True},
        {"own": "INTERRUPTED", "new": "PAUSED"},
        "RESUME new",
    ),
    "a resend after that retry": (MESSAGE, {"try 1": "INTERRUPTED", "new": "SUCCEEDED"}, "REFUSE_DUPLICATE new"),
    "a decline": (DECLINE, {"own": "PAUSED"}, "RESUME own"),
    "a decline after the pause was undone": (DECLINE, {"own": "UNDONE"}, "BEGIN new"),
    "a decline after the pause was kept": (DECLINE, {"own": ("SUCCEEDED", {"pause_reason": "x"})}, "BEGIN new"),
    "a decline after an approval, which the processor refuses": (
        DECLINE,
        {"own": ("SUCCEEDED", APPROVED)},
        "RESUME own",
    ),
    "a message at a pause that is over": (DECLINE | MESSAGE | {"is_message": True}, {}, "BEGIN try 1"),
}


@pytest.mark.parametrize(("facts", "tasks", "expected"), SITUATIONS.values(), ids=SITUATIONS)
def test_the_runs_own_task(facts, tasks, expected):
    decision = decide(arrive(**facts), Thread(tasks))
    assert f"{decision.action.name} {decision.name.id}" == expected


@pytest.mark.parametrize(
    ("facts", "state", "is_superseded", "expected"),
    [
        ({}, "SUCCEEDED", True, "LEAVE"),
        ({}, "BARRED", True, "LEAVE"),
        ({}, "RUNNING", True, "WATCH"),
        ({}, "SILENT", True, "AWAIT"),
        ({"is_chat": True}, "SILENT", True, "TAKE_OVER"),
        ({}, "INTERRUPTED", True, "LEAVE"),
        ({}, "RESOLVING", True, "AWAIT"),
        ({}, "ROLLING_BACK", True, "AWAIT"),
        ({}, "STOPPED", True, "ROLL_BACK"),
        ({}, "PAUSED", True, "LEAVE"),
        ({"discards_pause": True}, "PAUSED", True, "DISCARD_PAUSE"),
        ({"discards_pause": True, "is_chat": True}, "PAUSED", True, "END_PAUSE"),
        ({"is_chat": True}, "PAUSED", False, "LEAVE"),
        ({"is_chat": True}, "KEPT_OPEN", True, "LEAVE"),
        ({"discards_kept_task": True}, "KEPT_OPEN", True, "DISCARD_PAUSE"),
    ],
)
def test_the_previous_task(facts, state, is_superseded, expected):
    assert decide_fate(arrive(**facts), Other(TaskState[state], True, is_superseded)).name == expected


@pytest.mark.parametrize(
    ("facts", "state", "expected"),
    [
        ("is_answer", "PAUSED", "RESUME"),
        ("is_answer is_stale", "SUCCEEDED", "REFUSE_DUPLICATE"),
        ("is_answer is_finished", "SUCCEEDED", "SHOW"),
        ("is_answer", "UNDONE", "RESUME"),  # which raises `RolledBack`
        ("only_declines", "PAUSED", "RESUME"),
        ("only_declines", "UNDONE", "BEGIN"),
        ("is_empty", "STOPPED", "RESUME"),
        ("is_empty", "UNDONE", "RETRY"),
        ("is_empty", "SUCCEEDED", "BEGIN"),
        ("is_empty replaces_turn", "STOPPED", "BEGIN"),
        ("is_empty", "KEPT_OPEN", "RESUME"),
    ],
)
def test_an_input_that_is_no_message(facts, state, expected):
    assert read_intent(Continuation(**dict.fromkeys(facts.split(), True)), TaskState[state]).name == expected
