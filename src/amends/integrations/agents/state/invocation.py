"""The state of one pass of a model's tool call through the framework."""

from __future__ import annotations

import asyncio
import weakref
from collections.abc import Callable
from contextlib import suppress
from dataclasses import dataclass, field
from typing import Any

from amends.integrations.agents.approvals.held_calls import ApprovalPending, Held, build_pending
from amends.integrations.agents.base.adapter import Adapter, Answer, ToolCall, Verdict
from amends.integrations.agents.base.ending import CallRecord
from amends.integrations.agents.conversation.call_ids import name_call
from amends.integrations.agents.conversation.call_names import omit_secrets
from amends.integrations.agents.repeats.reworded import ToolAnswered
from amends.integrations.agents.state.calls import Calls
from amends.integrations.agents.tools.toolbox import KnownTool, Route, Toolbox, declared_effect
from amends.producers.extension.model import Call
from amends.schemas.attributes.calls import LABEL
from amends.schemas.contract import Effect
from amends.schemas.facts import StepEvent
from amends.schemas.rules.labels import describe_label, fill_label
from amends.schemas.rules.truncation import text_of
from amends.tools.definition.tool import Tool
from amends.tools.errors import AlreadyDone, AmendsError, Rejected

ERROR_CHARACTERS_MAX = 300
NO_RESULT = object()

RESULT_NOT_KEPT = "result not kept"
"""The code in `Rejected.which` for a repeat of a successful call whose result is not available."""


@dataclass(slots=True)
class Outcome:
    """What the framework has made of a call.

    Attributes:
        verdict: The meaning of the result or error.
        result: What the framework returned, or NO_RESULT.
        error: What the framework raised.
        value: The tool's own value, which is the recorded one if the framework was not invoked.
        recorded: The value that the model gets whatever the framework makes of the call, or NO_RESULT.
        text_error: The error that the text of the result reports.
    """

    verdict: Verdict = Verdict.OK
    result: Any = NO_RESULT
    error: Exception | None = None
    value: Any = None
    recorded: Any = NO_RESULT
    text_error: Exception | None = None

    def replace(self, value: Any) -> None:
        """Give the model a recorded value in place of the framework's result or error."""
        self.recorded = value
        self.result = Answer(value)
        self.error = None
        self.verdict = Verdict.OK


@dataclass(slots=True)
class Steps:
    """The steps that a call has recorded.

    Attributes:
        records: The attempts that have ended, and the calls that amends did not make.
        running: The attempts that have started and not ended.
        inner: In a chat, the steps with side effects that the tool's code has made under other names.
        own: The STARTED event of the step that the core records for the tool, if there is one.
        is_withdrawn: Whether that step has been withdrawn, because another one describes the call better.
        is_repeatable: Whether every attempt with an unknown outcome can safely be sent again.
    """

    records: list[CallRecord] = field(default_factory=list)
    running: set[str] = field(default_factory=set)
    inner: list[str] = field(default_factory=list)
    own: StepEvent | None = None
    is_withdrawn: bool = False
    is_repeatable: bool = True


@dataclass(slots=True)
class Repeats:
    """How the steps of a call relate to earlier calls.

    Attributes:
        skipped: How many were not made because they repeat earlier ones.
        has_replayed: Whether one of those repeats the call of an interrupted turn.
        is_repeat: Whether the tool is not run, because another agent of the task has made an equal call.
        doubt: Why a result that was taken from the record may be out of date, or "".
        doubt_if_repeat: What `doubt` will be if the call that is being made is answered from the record.
        questioned: By `NewCall.identity`, the errors of the calls whose model must first hear of an earlier call.
        reworded: By a call's digest, the unanswered call that it may retry.
    """

    skipped: int = 0
    has_replayed: bool = False
    is_repeat: bool = False
    doubt: str = ""
    doubt_if_repeat: str = ""
    questioned: dict[str, AmendsError] = field(default_factory=dict)
    reworded: dict[str, CallRecord] = field(default_factory=dict)


@dataclass(slots=True, eq=False, repr=False)
class ToolInvocation:
    """What happened during one pass of a tool call.

    Attributes:
        compared: The call with the recorded parts of its injected arguments, as it is compared with other agents'.
        tool: The declaration of the tool that the model called.
        route: How the call reaches the ledger in the run's mode.
        may_wait: Whether a call waits in place for an operator's approval.
        refusal: Why amends did not make a call, if the run can continue.
        pending: The error for the steps and child workflows that wait for an operator, if any do.
        children: How many agents the tool has run.
        sub_agents: The workflow ids of those without a `protect` of their own.
        tasks_at_end: The asyncio tasks at the end of the pass. They include all that the tool has left running.
    """

    call: ToolCall
    compared: ToolCall
    tool: Tool
    known: KnownTool
    route: Route
    may_wait: bool
    adapter: Adapter
    toolbox: Toolbox
    calls: Calls

    outcome: Outcome = field(default_factory=Outcome)
    steps: Steps = field(default_factory=Steps)
    repeats: Repeats = field(default_factory=Repeats)
    refusal: AmendsError | None = None

    pending: ApprovalPending | None = None
    _holds: list[Held] = field(default_factory=list)  # appending is thread-safe

    children: int = 0
    sub_agents: set[str] = field(default_factory=set)
    tasks_at_end: list[object] | None = None  # rarely searched, and a set would be ten times as large

    @property
    def function(self) -> Callable[..., Any] | None:
        """The function below the framework's tool, if it has one."""
        return self.call.function or self.known.function

    def name_call(self) -> str:
        """See `call_ids.name_call`."""
        return name_call(self.call.name, omit_secrets(self.call, self.known))

    def describe_label(self) -> dict[str, str]:
        """Return the attributes that give the tool's label to the calls of its code."""
        return describe_label(self.tool.contract.attributes.get(LABEL, ""), omit_secrets(self.call, self.known))

    def find_label(self, call: Call) -> str:
        """Return the label of a call that this tool makes, or else its own."""
        own = fill_label(call.contract.attributes.get(LABEL, ""), call.arguments)
        return own or self.describe_label().get(LABEL, "")

    def describe_error(self) -> str:
        """Return the first line of the tool's error. A database driver's further lines quote a statement's values."""
        text = str(self.outcome.error or self.adapter.output(self.outcome.result))
        return text_of(text.strip().partition("\n")[0], ERROR_CHARACTERS_MAX)

    def has_own_undo(self) -> bool:
        """Return whether the tool, or a step that it is running, declares side effects and so answers for them."""
        effects = [declared_effect(self.tool.contract), *map(self.calls.journal.effect_of, tuple(self.steps.running))]
        return any(each not in (Effect.NONE, Effect.UNCLASSIFIED) for each in effects)

    def has_ended_before_task(self) -> bool:
        """Return whether the caller's asyncio task was created after the pass had ended, as by a scheduler's timer."""
        with suppress(RuntimeError):
            task = asyncio.current_task()
            if task is not None and self.tasks_at_end is not None:
                return weakref.ref(task) not in self.tasks_at_end
        return False

    def require_going_on(self, identity: str) -> None:
        """Refuse what the tool's own retry or clean-up does after amends has stopped it. Only a model may insist."""
        if self.repeats.has_replayed and self.outcome.recorded is not NO_RESULT:
            raise ToolAnswered(f"{self.call.name} was stopped, because an interrupted request has already run it.")
        if identity in self.repeats.questioned:
            raise self.repeats.questioned[identity]

    def hold(self, held: Held, *, has_waited: bool) -> ApprovalPending:
        """Note steps that wait for an operator. Unless the adapter pauses the run for them, the run stops."""
        self._holds.append(held)
        steps = {step: request for each in self._holds for step, request in each.items()}
        self.pending = pending = build_pending(self.calls.workflow.id, steps, has_waited=has_waited)
        if has_waited or not self.call.can_pause:
            self.calls.stop(pending)
        return pending


def is_already_done(error: AmendsError) -> bool:
    """Return whether a call was rejected because an equal one has succeeded."""
    return isinstance(error, AlreadyDone) or (isinstance(error, Rejected) and error.which == RESULT_NOT_KEPT)
