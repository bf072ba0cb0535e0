"""The entries of a task's list of writes (`task_writes`), and the new call with which they are compared. No I/O.

- `RunWrite`: a call of one of the task's runs. A parent that delegates a job again would otherwise pay a refund twice.
- `LostWrite`: a call of one of the chat's interrupted turns, which the model may never have seen.
- `OpenWrite`: a call of another task of the thread that is paused, or that runs at the same time.

Each kind says how much a new call resembles it (`compare`), and describes itself for `schemas.rules.repeat_table`.
"""

from __future__ import annotations

from dataclasses import dataclass, field
from functools import cached_property
from typing import Any, Literal, NamedTuple

from amends.integrations.agents.base.ending import CallRecord
from amends.integrations.agents.tools.toolbox import declares_effects
from amends.producers.extension.model import Call
from amends.schemas._record import replace
from amends.schemas.attributes.calls import MADE_BY, MADE_FOR
from amends.schemas.contract import ALLOW
from amends.schemas.facts import StepEvent
from amends.schemas.rules.jobs import is_run_again
from amends.schemas.rules.repeat_table import EarlierCall
from amends.schemas.rules.repeats import (
    Fate,
    Likeness,
    Write,
    digest_work,
    is_same_item,
    sets_value,
)
from amends.tools.arguments.resource_keys import resource_digests

Progress = Literal["running", "paused", "finished"]


class Member(NamedTuple):
    """A run, as the list of writes knows it.

    Attributes:
        lineage: The workflow ids of the runs above it, outermost first, and its own.
        team: The workflow id of the nearest run with its own `protect`. Only its sub-agents share their calls.
    """

    lineage: tuple[str, ...]
    team: str

    @property
    def id(self) -> str:
        return self.lineage[-1]


@dataclass(frozen=True)
class NewCall:
    """A side effect that a run is about to make.

    Attributes:
        key: For the call of the model's own tool, the `key` of its `SavedCall`. For a call by a tool's code, "".
    """

    call: Call
    digest: str
    run: Member
    key: str = ""

    @cached_property
    def touches(self) -> tuple[str, ...]:
        return resource_digests(self.call.contract, self.call.arguments)

    @cached_property
    def work(self) -> str:
        return digest_work(self.call.contract, self.call.arguments)

    @property
    def maker(self) -> str | None:
        return (self.call.attributes or {}).get(MADE_BY)

    @property
    def identity(self) -> str:
        """What a tool's own retry of this call has too. Each transaction has other arguments, because of its tag."""
        tool_name = self.call.contract.tool_name
        return tool_name if is_run_again(tool_name) else self.digest

    @property
    def is_by_model(self) -> bool:
        call = self.call
        return bool(call.tool_call_id) and call.own_key is None and not is_run_again(call.contract.tool_name)

    @property
    def allows_duplicates(self) -> bool:
        return self.call.contract.duplicates == ALLOW or self.call.contract.repeatable

    @property
    def sets_value(self) -> bool:
        return sets_value(self.call.contract, self.touches)

    @property
    def may_repeat_lost_call(self) -> bool:
        """Whether it is compared with an interrupted turn's calls. If not, it simply runs again."""
        contract = self.call.contract
        if is_run_again(contract.tool_name):  # a transaction
            return True
        if self.call.own_key is not None:  # a request, which always allows duplicates
            return not (self.sets_value or contract.repeatable)
        sets_again = contract.captures and self.sets_value  # the user may have changed the value back
        return not (sets_again or self.allows_duplicates)


@dataclass(eq=False, kw_only=True)
class ListedWrite(Write):
    """An entry of the list."""

    @property
    def is_answered(self) -> bool:
        return self.has_succeeded

    def compare(self, new: NewCall) -> Likeness:
        """Return how much a call of the same tool resembles this one, as far as that matters for its run."""
        if self.started.call_digest == new.digest:
            return Likeness.EQUAL
        if self.work == new.work:
            return Likeness.DISGUISED
        return Likeness.SIMILAR if new.touches and is_same_item(new.touches, self.started.touches) else Likeness.NONE

    def describe(self, new: NewCall, likeness: Likeness, fate: Fate) -> EarlierCall:
        """Return what `repeat_table` reads of it."""
        return EarlierCall(
            likeness=likeness,
            has_succeeded=self.is_answered,
            is_unanswered=not self.is_answered,
            fate=fate,
            sets_value=new.sets_value,
        )


@dataclass(eq=False, kw_only=True)
class RunWrite(ListedWrite):
    """An attempt by one of the task's runs.

    Attributes:
        holder: The workflow whose rollback would undo it: its maker, or the parent once that has succeeded.
        noted: Its fate according to the notes of earlier processes.
        key: See `SavedCall`. It is set once the model has got the result of its own tool.
        value: That result.
        is_vague: See `SavedCall`.
        is_summary: Only its `SavedCall` is known, because it was made before a resume.
        is_copy: It is a summary, but the list has that call's events too.
    """

    record: CallRecord
    holder: str
    team: str
    noted: Fate = Fate.IN_EFFECT
    key: str = ""
    value: Any = field(default=None, repr=False)
    is_vague: bool = False
    is_summary: bool = False
    is_copy: bool = False

    @property
    def maker(self) -> str:
        return self.started.workflow_id

    @property
    def is_answered(self) -> bool:
        return bool(self.record.took_effect)

    def stays_for(self, run: Member) -> bool:
        """Whether only a rollback of `run` would undo it. A sub-agent beside that run may yet fail and undo its own."""
        if self.holder in run.lineage and self.record.succeeded:
            return True
        return self.contract.undo is None and self.outcome is not None and self.record.took_effect is not False

    def compare(self, new: NewCall) -> Likeness:
        if new.allows_duplicates:
            return Likeness.NONE
        if self.maker == new.run.id:  # its model has seen the result, so a similar call is meant
            is_repeat = self.started.call_digest == new.digest and new.call.tool_call_id and new.call.call_id is None
            return Likeness.EQUAL if is_repeat else Likeness.NONE
        if not (new.key and self.team == new.run.team and self.stays_for(new.run)):
            return Likeness.NONE
        if not self.is_summary:
            return super().compare(new)
        if self.is_copy or self.key != new.key:
            return Likeness.NONE
        return Likeness.DISGUISED if self.is_vague else Likeness.EQUAL


@dataclass(eq=False, kw_only=True)
class LostWrite(ListedWrite):
    """A call of an interrupted turn, as `read_calls` returns it.

    Attributes:
        is_retried: The run answers the same message again.
        is_news: No answered turn, such as the one for "Hello?", has been told of it.
        is_overtaking: Its turn, which may have had its answer, began after the first try at the run's message.
        is_shown: The conversation has it.
        is_doubted: Its transaction was not committed, or its `verify` does not find it.
        is_renewed: This task has sent it again, so its model takes it for a call of its own.
        is_overwritten: Someone else has changed the value that it has set, and the model has been told so.
        may_be_incomplete: Others have changed its rows, or its tool fails when it is repeated.
    """

    task_id: str
    reader: str
    is_retried: bool
    is_news: bool = False
    is_overtaking: bool = False
    is_shown: bool = False
    is_being_undone: bool = False
    is_doubted: bool = False
    is_renewed: bool = False
    is_overwritten: bool = False
    may_be_incomplete: bool = False

    @property
    def stays(self) -> bool:
        return self.has_succeeded and not self.is_doubted

    @property
    def maker(self) -> str | None:
        return self.started.attributes.get(MADE_BY)

    def renew(self, outcome: StepEvent) -> None:
        """Note that it has been sent again, and has succeeded."""
        self.started = replace(self.started, output_payload=outcome.output_payload)
        self.outcome = outcome
        self.is_doubted = False
        self.is_renewed = True

    def compare(self, new: NewCall) -> Likeness:
        if not (new.may_repeat_lost_call and self._concerns(new)):
            return Likeness.NONE
        if self._is_equal(new):
            return Likeness.EQUAL
        if self.maker and self.maker == new.maker:  # the tool's code may have added the time or a new reference
            return Likeness.DISGUISED
        return Likeness.SIMILAR if not self.is_shown and self._is_similar(new) else Likeness.NONE

    def _concerns(self, new: NewCall) -> bool:
        """Return whether the maker of a new call may repeat this one without meaning to."""
        if self.reader != new.run.lineage[0]:
            return False
        has_same_maker = self.maker == new.maker
        if self.is_overtaking:  # only a model can answer the question
            return has_same_maker and (bool(self.maker) or new.is_by_model)
        return has_same_maker or not self.is_shown

    def _is_equal(self, new: NewCall) -> bool:
        call = new.call
        if is_run_again(call.contract.tool_name):  # only the model's call tells transactions apart
            return False
        has_chosen_key = call.own_key and call.call_id  # which may name another order, or merely another run
        return self.started.call_digest == new.digest and (self.maker == new.maker or not has_chosen_key)

    def _is_similar(self, new: NewCall) -> bool:
        """Compare the model's two calls. After a new message, only declared resources can make them similar."""
        if not new.maker:
            resources = new.touches
            is_same = new.is_by_model and is_same_item(resources, self.started.touches)
        else:  # the resource of a transaction or a request may be a whole database or service
            resources = tuple((new.call.attributes or {}).get(MADE_FOR, "").split())
            earlier = self.started.attributes.get(MADE_FOR, "").split()
            is_same = is_same_item(resources, earlier) if resources else is_same_item(new.touches, self.started.touches)
            is_same = is_same and new.maker.split()[0] == (self.maker or "").partition(" ")[0]
        return is_same and (self.is_retried or bool(resources))

    def describe(self, new: NewCall, likeness: Likeness, fate: Fate) -> EarlierCall:
        is_same_request = self.is_retried or self.is_renewed  # after a new message, the user may want a further one
        return replace(
            super().describe(new, likeness, fate),
            is_doubted=self.is_doubted,
            is_verified=new.call.verify is None,
            counts_calls=not (is_same_request and new.is_by_model),
            is_news=self.is_news,
            is_retried=self.is_retried,
        )


@dataclass(eq=False, kw_only=True)
class OpenWrite(ListedWrite):
    """A call of another task of the thread. It `overlaps` if that task was running when this one began."""

    task_id: str
    reader: str
    progress: Progress
    overlaps: bool

    def compare(self, new: NewCall) -> Likeness:
        is_once = declares_effects(new.call.contract) and not new.allows_duplicates
        is_concurrent = self.overlaps and self.reader == new.run.lineage[0]
        is_duplicate = is_concurrent and is_once and self.work == new.work
        return Likeness.EQUAL if is_duplicate else Likeness.NONE

    def describe(self, new: NewCall, likeness: Likeness, fate: Fate) -> EarlierCall:
        return EarlierCall(is_in_open_task=True)
