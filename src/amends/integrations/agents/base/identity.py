"""Derives workflow ids, such that any process derives the same id for the same task. No I/O.

By default, a workflow's id is `thread/task`. Each task needs its own id.

Give each conversation your own id from its first message on. An id that the framework generates is lost if the process
dies during that message, and the resend then starts an unrelated conversation. amends logs a warning if such a message
makes a call whose late undo could revert the work of the resend.

amends finds a task even if the framework has saved nothing of it. The processors remember a thread's open tasks and 20
closed ones, of which those without effects are forgotten first. With the default retention, they do so for at least 15
minutes after its last change, and for up to 15 days if there is room.
"""

from __future__ import annotations

import hashlib
from collections.abc import Callable

from amends.producers.extension import WORKFLOW_ID_BYTES_MAX
from amends.schemas._record import Record

Chosen = str | Callable[[str | None, str | None], str] | None


def task_workflow_id(chosen: Chosen, thread: str | None, task: str | None, random: str) -> str:
    """Return the id of a task's workflow. `chosen` is the `workflow_id` option; `random` stands in for no task."""
    if chosen is not None:
        return chosen if isinstance(chosen, str) else chosen(thread, task)
    return join_id(thread, task or random)


class IdForm(Record):
    """The form that the workflow ids of one thread's tasks have: `prefix`, a task id, and `suffix`."""

    prefix: str
    suffix: str
    task_length: int | None  # without it, `chat-1-` would also match the tasks of the thread `1-2`
    shows_thread: bool

    def find_task(self, workflow_id: str) -> str:
        """Return the task id in an id that has this form."""
        return workflow_id.removeprefix(self.prefix).removesuffix(self.suffix)

    def fits(self, workflow_id: str) -> bool:
        """Return whether an id of this thread has this form."""
        task = self.find_task(workflow_id)
        is_task = "/" not in task if self.task_length is None else task.isalnum() or len(task) == self.task_length
        return is_task and workflow_id == self.prefix + task + self.suffix

    def matches(self, workflow_id: str) -> bool:
        """Like `fits`, for an id of any thread."""
        return self.fits(workflow_id) and self.task_length in (None, len(self.find_task(workflow_id)))


def find_id_form(workflow_id: str, thread: str | None, task: str | None) -> IdForm | None:
    """Return the form of a thread's ids, given one of them, or None if it does not show the task."""
    if not thread or not task or task not in workflow_id:
        return None
    prefix, _, suffix = workflow_id.rpartition(task)
    return IdForm(prefix, suffix, None if prefix == f"{thread}/" else len(task), thread in prefix or thread in suffix)


def join_id(*parts: str | None) -> str:
    """Join the parts that are present. An id that would be too long ends in a digest of the whole."""
    whole = "/".join(str(part) for part in parts if part is not None and part != "")
    raw = whole.encode(errors="backslashreplace")
    if len(raw) <= WORKFLOW_ID_BYTES_MAX:
        return raw.decode()
    return f"{raw[:400].decode(errors='ignore')}/{hashlib.sha256(raw).hexdigest()[:32]}"
