"""The calls of a chat's interrupted turns, which the next turn must not repeat. No I/O.

A turn books a flight, and is killed before its framework has stored anything. The customer sends her message again. The
new model is told of the flight. If it books the flight all the same, it gets the recorded result instead.

A call that is only like a lost one is not made either, and the model is told to repeat it if it is meant. After a new
message, each of these happens once for each lost call, because the model then knows of it. A call stays lost until an
answered turn has had an effect or has met it. If the conversation shows a call, only an equal one is questioned, and
only until a turn has been answered: the user has seen no answer, so she may merely have typed her message again.

A user may also type her message again, get her answer, and then press Retry on the first. The turns that have come
between have *overtaken* that Retry, and their calls are questioned in the same way.
"""

from __future__ import annotations

from collections.abc import Callable, Iterable, Iterator

from amends.integrations.agents.conversation.differences import (
    ARGUMENTS_CHARACTERS_MAX,
    CALLS_MAX,
    ListParameters,
    Shown,
    name_maker,
    quote_arguments,
)
from amends.integrations.agents.task_writes import LostWrite, RunWrite, TaskWrites
from amends.producers.extension.model import decoded_contract
from amends.schemas._record import replace
from amends.schemas.attributes.calls import ABANDONED, MADE_BY
from amends.schemas.attributes.chats import BEING_FINISHED
from amends.schemas.attributes.jobs import UNCOMMITTED
from amends.schemas.commands import WorkflowEcho
from amends.schemas.contract import Contract
from amends.schemas.facts import StepEvent, StepStatus
from amends.schemas.rules.abandoned_calls import steps_in
from amends.schemas.rules.data_flow import newly_made
from amends.schemas.rules.jobs import is_run_again
from amends.schemas.rules.repeats import may_overlap


class LostCalls:
    """Keeps one run's lost calls in the list of its task's writes. `retried` has the tasks that the run continues."""

    def __init__(self, writes: TaskWrites, workflow_id: str, retried: tuple[str, ...]) -> None:
        self._writes = writes
        self._id = workflow_id
        self._retried = retried
        self._own: list[LostWrite] = []
        self._listed: list[LostWrite] = []  # also those that the conversation shows, which may have reverted the others
        self._undone: list[str] = []  # the tools of unfinished calls that the conversation shows as finished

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
        return [each for each in doubted if not any(_is_on_same_record(each.started, it) for it in made)]

    def list_taken_over(self) -> list[str]:
        """Return the turns with a shown call that the model has repeated, unless it has then made one in its place."""
        made = self._list_made()
        shown = (it for it in self.calls if it.is_shown and not (it.is_overtaking or it.may_be_incomplete))
        repeated = filter(self._writes.is_met, shown)
        return [it.task_id for it in repeated if not any(_may_stand_for(each, it.started) for each in made)]

    def _list_made(self) -> list[StepEvent]:
        return [each.started for each in self._writes.list_of(RunWrite) if each.record.took_effect is not False]

    @property
    def is_met(self) -> bool:
        """Whether the conversation now shows the lost calls, because the model has tried to repeat one."""
        return any(map(self._writes.is_met, self.calls))

    def load(
        self,
        tasks: list[WorkflowEcho],
        overtaking: list[WorkflowEcho],
        untold: list[WorkflowEcho],
        read: Callable[[WorkflowEcho], list[StepEvent]],
        shown: Shown,
    ) -> None:
        """Replace what is known of the interrupted tasks."""
        found: dict[str, LostWrite] = {}
        self._undone = []
        for task in tasks:
            is_untold = task in untold
            undone = (it for it in task.steps if it.step_id in _list_given_up(task) and is_untold)
            self._undone += [it.tool_name for it in undone if shown.has_call(it.call_id)]
            writes = self._describe(task, read(task), shown, is_untold=is_untold)
            found |= {each.started.step_id: each for each in writes}
        for task in overtaking:
            later = self._describe(task, read(task), shown, is_untold=False, is_overtaking=True)
            found |= {each.started.step_id: each for each in later}
        self._list([*sorted(found.values(), key=lambda each: each.started.timestamp_ms), *self._own])

    def _describe(
        self, task: WorkflowEcho, events: list[StepEvent], shown: Shown, *, is_untold: bool, is_overtaking: bool = False
    ) -> Iterator[LostWrite]:
        abandoned = steps_in(task.attributes, ABANDONED)
        for event in events:
            is_abandoned = event.step_id in abandoned
            write = self._build(
                event, task.workflow_id, stays=event.status is StepStatus.SUCCEEDED and not is_abandoned
            )
            if is_overtaking:  # it is another request's work, which this one neither repeats nor finishes
                write.is_overtaking = True
                write.is_retried = write.is_doubted = False
            write.is_shown = shown.has_step(event, task.workflow_id)
            if write.is_shown and not write.is_doubted and task.workflow_id not in self._retried:
                write.is_retried = False  # the run may retry a later message, which asks for a further one
            write.is_news = is_untold and not write.is_shown
            write.is_being_undone = event.step_id in _list_given_up(task) and task.open_undos > 0
            if write.is_doubted:  # a conversation that shows its result does not show the rollback
                counts = True
            elif write.is_shown:
                counts = write.has_succeeded and (is_untold or is_overtaking or write.is_retried)
            else:
                counts = (write.has_succeeded or is_untold) and not event.optional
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

    def describe(self, list_parameters: ListParameters) -> str:
        """Return their part of the model's note. It quotes only results that the model would have seen."""
        lines = [f"- {tool}: undone" for tool in self._undone]
        lines += [_describe_write(each, list_parameters) for each in self.news[-CALLS_MAX:]]
        return "\n".join(["An earlier request was interrupted after these calls:", *lines]) if lines else ""

    def describe_call(
        self, id: str, task: WorkflowEcho, events: list[StepEvent], list_parameters: ListParameters
    ) -> list[str]:
        """Return a line for each step that the tool call `id` has made in a task. `events` may be in effect."""
        call = Shown(frozenset([id]))
        lines = {it.step_id: f"- {it.tool_name}: {it.fate}" for it in task.steps if call.has_call(it.call_id)}
        for write in self._describe(task, events, call, is_untold=False):
            if write.is_shown and not write.started.optional:
                lines[write.started.step_id] = _describe_write(write, list_parameters)
        return list(lines.values())[-CALLS_MAX:]


def _describe_write(write: LostWrite, list_parameters: ListParameters) -> str:
    event = write.started
    arguments = quote_arguments(event, list_parameters)
    line = f"- {name_maker(event) or event.tool_name + arguments}: {_describe_state(write)}"
    is_models_call = arguments and MADE_BY not in event.attributes
    if write.stays and is_models_call and event.output_payload:
        line += f"; it returned {event.output_payload.decode()[:ARGUMENTS_CHARACTERS_MAX]}"
    return line


def _may_stand_for(later: StepEvent, lost: StepEvent) -> bool:
    """Whether the model has made both steps with one tool, and perhaps for one item."""
    return _name_models_tool(later) == _name_models_tool(lost) and may_overlap(later.touches, lost.touches)


def _name_models_tool(step: StepEvent) -> str:
    return step.attributes.get(MADE_BY, step.tool_name).partition(" ")[0]


def _is_on_same_record(lost: StepEvent, later: StepEvent) -> bool:
    """Only evidence silences a warning. The resource of a transaction is its whole database."""
    if is_run_again(lost.tool_name):
        return False
    return not {*lost.touches, *newly_made(lost.makes, lost.uses)}.isdisjoint((*later.touches, *later.uses))


def _list_given_up(task: WorkflowEcho) -> set[str]:
    """Return the steps that are undone, unlike those that a compensator is finishing."""
    return set(steps_in(task.attributes, ABANDONED)).difference(steps_in(task.attributes, BEING_FINISHED))


def _describe_state(write: LostWrite) -> str:
    if write.is_doubted:
        return "half done, because its transaction was not committed; make the same call now to finish it"
    if write.stays:
        return "in effect"
    return "got no result, and is being undone" if write.is_being_undone else "may have taken effect"
