"""The calls of a chat's interrupted turns, which the next turn must not repeat. No I/O.

A turn books a flight, and is killed before its framework has stored anything. The customer sends her message again. The
new model is told of the flight. If it books the flight all the same, it gets the recorded result instead.

A call that is only like a lost one is not made either, and the model is told to repeat it if it is meant. After a new
message, each of these happens once for each lost call, because the model then knows of it. A call stays lost until an
answered turn has had an effect or has met it. If the conversation shows a call, only a Retry's equal call is held
back. A model that has seen the first call and has a new message decides for itself.

A user may also type her message again, get her answer, and then press Retry on the first. The turns that have come
between have *overtaken* that Retry, and their calls are questioned in the same way. So is a call of the last answered
turn that has succeeded although its model has read an error.
"""

from __future__ import annotations

from collections.abc import Callable, Iterable, Iterator

from amends.common.wording import notes, questions
from amends.integrations.agents.conversation.differences import (
    Shown,
    is_lasting,
    name_tool,
    quote,
    shorten_list,
)
from amends.integrations.agents.conversation.models_calls import (
    group_by_call,
    may_quote_result,
    quote_call,
)
from amends.integrations.agents.conversation.task_calls import is_cut_short, read_doubtful_result, read_maker_result
from amends.integrations.agents.tools.toolbox import Toolbox
from amends.integrations.agents.writes.listed_writes import LostWrite, RunWrite
from amends.integrations.agents.writes.task_writes import TaskWrites
from amends.producers.extension.model import decoded_contract
from amends.schemas._record import replace
from amends.schemas.attributes.calls import ABANDONED, MADE_BY
from amends.schemas.attributes.chats import BEING_FINISHED
from amends.schemas.attributes.jobs import UNCOMMITTED
from amends.schemas.commands import StatusRecord
from amends.schemas.contract import Contract
from amends.schemas.facts import StepEvent, StepStatus
from amends.schemas.rules.abandoned_calls import steps_in
from amends.schemas.rules.data_flow import newly_made
from amends.schemas.rules.jobs import is_run_again


class LostCalls:
    """Keeps one run's lost calls in the list of its task's writes. `retried` has the tasks that the run continues."""

    def __init__(self, writes: TaskWrites, workflow_id: str, retried: tuple[str, ...]) -> None:
        self._writes = writes
        self._id = workflow_id
        self._retried = retried
        self._own: list[LostWrite] = []
        self._listed: list[LostWrite] = []  # also those that the conversation shows, which may have reverted the others
        self._mistaken: list[LostWrite] = []  # the last answered turn's successes that its model took for failures

    @property
    def calls(self) -> list[LostWrite]:
        return [each for each in self._listed if each.reader]

    @property
    def news(self) -> list[LostWrite]:
        return [each for each in self.calls if each.is_news]

    def list_in_effect(self) -> list[StepEvent]:
        """Return the interrupted turns' calls that stay, also those that the conversation shows."""
        return [each.started for each in self._listed if each.stays]

    def list_incomplete(self) -> list[LostWrite]:
        """Return the doubted calls, except those on whose record this task has worked, as by cancelling it."""
        made = self._list_made()
        makers = {each.attributes.get(MADE_BY) for each in made}
        doubted = (it for it in self.calls if it.is_doubted or (it.may_be_incomplete and it.maker not in makers))
        digests = {each.call_digest for each in made}
        overwritten = [it for it in self.calls if it.is_overwritten and it.started.call_digest not in digests]
        return overwritten + [it for it in doubted if not any(_is_on_same_record(it.started, each) for each in made)]

    def _list_made(self) -> list[StepEvent]:
        return [each.started for each in self._writes.list_of(RunWrite) if each.record.took_effect is not False]

    @property
    def is_met(self) -> bool:
        """Whether the conversation now shows the lost calls, because the model has tried to repeat one."""
        return any(map(self._writes.is_met, self.calls))

    def load(
        self,
        tasks: list[StatusRecord],
        overtaking: list[StatusRecord],
        unreported: list[StatusRecord],
        answered: StatusRecord | None,
        read: Callable[[StatusRecord], list[StepEvent]],
        shown: Shown,
    ) -> None:
        """Replace what is known of the interrupted tasks."""
        found: dict[str, LostWrite] = {}
        for task in tasks:
            writes = self._describe(task, read(task), shown, is_unreported=task in unreported)
            found |= {each.started.step_id: each for each in writes}
        for task in overtaking:
            later = self._describe(task, read(task), shown, is_unreported=False, is_overtaking=True)
            found |= {each.started.step_id: each for each in later}
        if answered:
            writes = self._describe(answered, read(answered), Shown(), is_unreported=False, is_overtaking=True)
            self._mistaken = [each for each in writes if each.stays and each.started.error]
            found |= {each.started.step_id: each for each in self._mistaken}
        self._list([*sorted(found.values(), key=lambda each: each.started.timestamp_ms), *self._own])

    def _describe(
        self,
        task: StatusRecord,
        events: list[StepEvent],
        shown: Shown,
        *,
        is_unreported: bool,
        is_overtaking: bool = False,
    ) -> Iterator[LostWrite]:
        abandoned = steps_in(task.attributes, ABANDONED)
        for event in events:
            is_abandoned = event.step_id in abandoned and not is_lasting(event)
            is_given_up = is_abandoned and event.step_id in _list_given_up(task)
            write = self._build(
                event, task.workflow_id, stays=event.status is StepStatus.SUCCEEDED and not is_abandoned
            )
            if is_overtaking:  # it is another request's work, which this one neither repeats nor finishes
                write.is_overtaking = True
                write.is_retried = write.is_doubted = False
            is_misleading = is_given_up or read_doubtful_result(event)
            write.is_shown = shown.has_step(event, task.workflow_id) and not is_misleading
            if write.is_shown and not write.is_doubted and task.workflow_id not in self._retried:
                write.is_retried = False  # the run may retry a later message, which asks for a further one
            write.is_news = is_unreported and not write.is_shown
            write.is_being_undone = is_given_up and task.open_undos > 0
            if write.is_doubted:  # a conversation that shows its result does not show the rollback
                counts = True
            elif write.is_shown:
                counts = write.has_succeeded and (is_overtaking or write.is_retried)
            else:
                counts = (write.has_succeeded or is_unreported) and not event.optional
            write.reader = self._id if counts else ""
            yield write

    def _build(self, event: StepEvent, task_id: str, *, stays: bool) -> LostWrite:
        return LostWrite(
            decoded_contract(event.contract) or Contract(event.tool_name, event.side_effect_classification),
            event,
            event if stays else None,
            task_id=task_id,
            reader=self._id,
            is_retried=bool(self._retried),
            is_doubted=stays and UNCOMMITTED in event.attributes,
        )

    def _list(self, writes: list[LostWrite]) -> None:
        self._writes.replace(set(self._listed), writes)
        self._listed = writes

    def add_own(self, starts: Iterable[StepEvent]) -> None:
        """Add the finished calls that a resumed task has lost. Its workflow replays all but the transactions."""
        transactions = (it for it in starts if is_run_again(it.tool_name))
        finished = (replace(it, status=StepStatus.SUCCEEDED, output_payload=None) for it in transactions)
        self._own = [self._build(each, each.workflow_id, stays=True) for each in finished]
        self._list([*self._listed, *self._own])

    def describe(self, toolbox: Toolbox) -> list[str]:
        """Return their parts of the model's note."""
        parts = [notes.DONE_DESPITE_ERROR.format(quote_call(each.started, toolbox)) for each in self._mistaken]
        lines = "\n".join(f"- {each}" for each in _describe_calls(self.news, toolbox))
        return [*parts, lines and questions.INTERRUPTED_AFTER.format(lines)]

    def describe_call(self, id: str, task: StatusRecord, events: list[StepEvent], toolbox: Toolbox) -> list[str]:
        """Return what the tool call `id` has done in a task. `events` may be in effect."""
        call = Shown(frozenset([id]))
        steps = {it.step_id: it for it in task.steps if call.has_call(it.call_id)}
        writes = self._describe(task, events, call, is_unreported=False)
        made = [each for each in writes if call.has_step(each.started, task.workflow_id) and not each.started.optional]
        for each in made:
            steps.pop(each.started.step_id, None)
        undone = dict.fromkeys(f"{name_tool(it.tool_name, toolbox)}: {it.fate}" for it in steps.values())
        return [f"- {each}" for each in (*undone, *_describe_calls(made, toolbox))]


def _describe_calls(writes: list[LostWrite], toolbox: Toolbox) -> list[str]:
    calls = group_by_call(writes)
    return shorten_list([f"{quote_call(it[-1].started, toolbox)}: {_describe_state(it, toolbox)}" for it in calls])


def _is_on_same_record(lost: StepEvent, later: StepEvent) -> bool:
    """Only evidence silences a warning. The resource of a transaction is its whole database."""
    if is_run_again(lost.tool_name):
        return False
    return not {*lost.touches, *newly_made(lost.makes, lost.uses)}.isdisjoint((*later.touches, *later.uses))


def _list_given_up(task: StatusRecord) -> set[str]:
    """Return the steps that are undone, unlike those that a compensator is finishing."""
    return set(steps_in(task.attributes, ABANDONED)).difference(steps_in(task.attributes, BEING_FINISHED))


def _describe_state(steps: list[LostWrite], toolbox: Toolbox) -> str:
    """Say what has become of one of the model's calls. Quote only a result that the model would have seen."""
    if any(each.is_doubted for each in steps):
        return questions.UNCOMMITTED
    if all(each.is_being_undone for each in steps):
        return questions.BEING_UNDONE
    event = steps[-1].started
    stays = all(each.stays for each in steps)
    if stays and is_cut_short(event):
        return questions.PARTLY_DONE
    if MADE_BY in event.attributes:
        result = read_maker_result(event)
    else:
        result = (event.output_payload or b"").decode() if stays else read_doubtful_result(event)
    state = questions.DONE if stays else questions.UNKNOWN
    if result and may_quote_result(event, toolbox):
        state += questions.RETURNED.format(quote(result))
    return state
