"""Which of a thread's tasks a run must know of, judged by their status records. No I/O."""

from __future__ import annotations

from collections.abc import Callable, Collection, Iterable, Mapping
from dataclasses import dataclass

from amends.integrations.agents.conversation.differences import (
    Shown,
    is_clean_failure,
    is_unreported,
    list_refused_later,
)
from amends.producers.extension.model import ROLLBACK_PHASES, order_of
from amends.schemas.attributes.chats import BOOKMARK, INTERRUPTION, NO_EFFECTS
from amends.schemas.attributes.workflows import PAUSED
from amends.schemas.commands import Phase, StatusRecord
from amends.schemas.rules.interrupted_turns import HELD_MS, SETTLED, TOLD, is_answered, is_interrupted, is_uncontinued


@dataclass(frozen=True, slots=True, kw_only=True)
class ThreadView:
    """What one run has read of its thread.

    Attributes:
        statuses: By workflow id, also that of the run itself.
        previous_id: The task with which the stored conversation ends.
        ended_pauses: The paused tasks that the run has ended.
        continues: The interrupted tries at the run's own message.
        shown: What the stored conversation shows, if that is known.
    """

    own_id: str
    agent_id: str
    statuses: Mapping[str, StatusRecord | None]
    previous_id: str | None
    ended_pauses: Collection[str]
    continues: Collection[str]
    is_retry: bool
    shown: Shown | None

    @property
    def tasks(self) -> list[StatusRecord]:
        return [each for each in self.statuses.values() if each is not None]

    def is_of_conversation(self, task: StatusRecord | None) -> bool:
        """Return whether a task belongs to this conversation. Another agent may use the same thread id."""
        if task is None:
            return False
        is_named = task.workflow_id == self.previous_id or task.workflow_id in self.ended_pauses
        return is_named or task.agent_id == self.agent_id

    def has_answer_since(self, task: StatusRecord) -> bool:
        """Return whether a turn that began after a task has given its answer."""
        answers = (each for each in self.tasks if is_answered(each) and self.is_of_conversation(each))
        return any(each.started_at_ms > task.started_at_ms for each in answers)

    def list_interrupted(self, is_answer: Callable[[StatusRecord], bool] = is_answered) -> list[StatusRecord]:
        """Return the turns that were interrupted since the conversation's last answer, or that this run continues."""
        own = list(filter(self.is_of_conversation, self.tasks))
        answered_ms = max((each.started_at_ms for each in own if is_answer(each)), default=0)
        turns = (each for each in own if is_interrupted(each) and NO_EFFECTS not in each.attributes)
        return [it for it in turns if it.started_at_ms >= answered_ms or it.workflow_id in self.continues]

    def list_lost(self) -> list[StatusRecord]:
        """Return the interrupted turns whose calls the conversation lacks. An answer to "Hello?" does not add them."""
        unmet = self.list_interrupted(lambda each: is_answered(each) and NO_EFFECTS not in each.attributes)
        unreported = self.list_interrupted()
        return [each for each in unmet if each in unreported or each.attributes[INTERRUPTION] == TOLD]

    def list_half_done(self) -> list[StatusRecord]:
        """Return the older turns that later answers have left open, because one of their calls lacks its commit."""
        lost = self.list_lost()
        return [each for each in self.list_interrupted(lambda _: False) if is_uncontinued(each) and each not in lost]

    def list_overtaking(self, first_try: StatusRecord) -> list[StatusRecord]:
        """Return the turns of other messages that have begun after a message's first try, and whose calls stay."""
        ended = (it for it in self.tasks if is_answered(it) or is_interrupted(it))
        turns = (it for it in ended if self.is_of_conversation(it) and not it.parent_workflow_id)
        later = (it for it in turns if order_of(it) > order_of(first_try) and it.workflow_id != self.own_id)
        return [it for it in later if NO_EFFECTS not in it.attributes and it.workflow_id not in self.continues]

    def list_unmarked(self, mark: str, now_ms: int) -> list[StatusRecord]:
        """Return the interrupted turns whose `INTERRUPTION` an answer changes to `mark`."""
        turns = (each for each in self.tasks if is_interrupted(each) and self.is_of_conversation(each))
        held = (each for each in turns if now_ms < each.timestamp_ms + HELD_MS)
        return [each for each in held if each.attributes[INTERRUPTION] not in (mark, SETTLED)]

    def list_rollbacks_to_tell(self, awaited: list[str]) -> list[str]:
        """Return the undone tasks of which the model must hear, after those whose rollbacks the run has awaited."""
        ids = list(awaited)
        if (latest := self._find_latest_end()) is not None:
            if latest.phase in ROLLBACK_PHASES:  # a framework that has saved nothing of a failed task does not name it
                ids.append(latest.workflow_id)
            last_reported = self._find_last_reported(latest)
            ids += [each.workflow_id for each in self.tasks if is_unreported(each, last_reported)]
        if self.is_retry:  # an earlier try may not have got its note, or the conversation has gone back to before it
            answered_ms = max((each.started_at_ms for each in self.tasks if is_answered(each)), default=0)
            ids += [each.workflow_id for each in self.tasks if each.steps and each.started_at_ms > answered_ms]
        return [id for id in dict.fromkeys(ids) if not self.is_replaced(id)]

    def list_refusals_to_tell(self) -> list[str]:
        """Return the tools whose calls a service has refused since their task gave its answer."""
        if (latest := self._find_latest_end()) is None:
            return []
        return list_refused_later(filter(self.is_of_conversation, self.tasks), self._find_last_reported(latest))

    def is_replaced(self, id: str) -> bool:
        """Return whether a retry need not hear of a task whose work neither the world nor the conversation has."""
        task = self.statuses.get(id)
        if not self.is_retry or task is None or not is_clean_failure(task):
            return False
        is_shown = self.shown is not None and any(self.shown.has_call(step.call_id) for step in task.steps)
        return id == self.previous_id or not is_shown

    def find_paused(self) -> str | None:
        """Return the thread's latest task, if it is paused."""
        last = _find_newest(each for each in self.tasks if each.workflow_id != self.own_id)
        if last is None or last.phase is not Phase.RUNNING:
            return None
        return last.workflow_id if PAUSED in last.attributes else None

    def find_bookmark(self) -> str:
        """Return the bookmark of the conversation's last successful task, or ""."""
        last = self.find_last_answered()
        return "" if last is None else last.attributes.get(BOOKMARK, "")

    def find_last_answered(self) -> StatusRecord | None:
        """Return the conversation's last successful task."""
        return _find_newest(each for each in self.tasks if is_answered(each) and self.is_of_conversation(each))

    def _find_latest_end(self) -> StatusRecord | None:
        """A task that has failed without a call says nothing, and a sub-agent gets no note."""
        tasks = (each for each in self.tasks if not each.parent_workflow_id)
        return _find_newest(it for it in tasks if (it.steps and it.phase in ROLLBACK_PHASES) or is_answered(it))

    def _find_last_reported(self, latest: StatusRecord) -> StatusRecord:
        """Return the last task whose note the conversation has."""
        previous = self.statuses.get(self.previous_id or "")
        return latest if self.shown is None or previous is None else previous


def _find_newest(tasks: Iterable[StatusRecord]) -> StatusRecord | None:
    return max(tasks, key=lambda each: each.started_at_ms, default=None)
