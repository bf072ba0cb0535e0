"""The rule that decides whether a finished run has succeeded. No I/O.

The guide has the table (docs/guide/agents.md). A failure is an error from a tool with declared side effects. Invalid
arguments and rejected approvals are not failures, and neither is an intercepted request whose tool catches the error.
A result that merely reads like an error is a failure only if a probe or a capture shows that the call had no effect.

A try is a call of the same tool, or of a declared alternative, in a later response of the model. Each try replaces one
failure, and equal calls count as one. So "Rome refused, Berlin refused, Paris booked" succeeds with a warning, because
it looks like three tries at one booking.

A run is cut short if it reaches a limit, if its answer is truncated, or if the model has not answered the last tool
result. A tool that is marked as final, with `return_direct` or your framework's equivalent, needs no answer. In
LangGraph, a tool's `goto`, middleware's `jump_to` and a `ToolNode` without conditional edges count as such a mark.

A call can take effect even though the model saw an error, as after a timeout. amends resolves such outcomes first. If
the model booked another car instead, the run succeeds and only the abandoned booking is undone. If a later call used
that booking, or it has no undo, amends opens an incident instead. If the model gave up, the run fails even though the
call took effect. A success waits neither for an operator nor for a `settles_in` of more than five seconds: such a call
is followed up after the reply.
"""

from __future__ import annotations

import re
from collections.abc import Callable, Collection, Mapping, Sequence
from dataclasses import dataclass, field, replace
from typing import Any

from amends.schemas.contract import Effect
from amends.schemas.payload.codec import decode_payload
from amends.tools.definition.handlers import is_one_of

INSTEAD = "/instead/"
"""Separates the id of a failed call from the name of the alternative that amends called in its place."""

Alternatives = Mapping[str, Collection[str]]
"""For each tool, the tools whose success stands for its own."""

REPEAT = "repeat/"
"""Begins the step id of a call that was answered with another agent's result, which must not count twice."""

_DECLARED = frozenset({Effect.REVERSIBLE, Effect.COMPENSABLE, Effect.IRREVERSIBLE})


@dataclass(slots=True)
class CallRecord:
    """One attempt at a recorded tool call.

    Attributes:
        tool: The tool's name in the ledger.
        succeeded: Whether the model received a result rather than an error.
        took_effect: Whether the attempt changed anything, or None if that is unknown.
        error: The error's message, with secrets redacted.
        from_earlier_turn: Whether it was made for an earlier message of a task that was kept open.
    """

    tool: str
    succeeded: bool
    took_effect: bool | None = None
    error: str = ""
    _effect: Effect = field(default=Effect.COMPENSABLE, repr=False)
    _digest: str = field(default="", repr=False)  # equal for equal tool and arguments
    _step_id: str = field(default="", repr=False)
    _began: int = field(default=0, repr=False)  # positions in the order of the process's events
    _ended: int = field(default=0, repr=False)
    _turn: str | None = field(default=None, repr=False)
    _call_id: str = field(default="", repr=False)
    _overwrites: bool = field(default=False, repr=False)  # it has a before-image
    _is_error_text: bool = field(default=False, repr=False)  # the tool answered with an error in words
    _is_guess: bool = field(default=False, repr=False, init=False)  # no declaration says that those words are one
    _is_left: bool = field(default=False, repr=False)  # if the run succeeds, it is reported and not waited for
    _is_slow: bool = field(default=False, repr=False, init=False)  # its probe waits too long to hold up a success
    _touches: tuple[str, ...] = field(default=(), repr=False, init=False)  # the digests of its declared resources
    _is_doubt_reported: bool = field(default=False, repr=False, init=False)  # see `repeats.reworded`
    _may_land_for_good: bool = field(default=False, repr=False, init=False)  # it is irreversible, and got no answer
    _is_request: bool = field(default=False, repr=False)
    _is_handled: bool = field(default=False, repr=False)  # a failed request, whose tool returned a result all the same
    from_earlier_turn: bool = field(default=False, repr=False)
    _label: str = field(default="", repr=False, kw_only=True)  # of a call that has no step
    # Whether it is handled, and its tool has changed nothing.
    _is_refused: bool = field(default=False, repr=False, kw_only=True)
    _payloads: dict[str, bytes | None] = field(default_factory=dict, repr=False, compare=False, init=False)

    @property
    def arguments(self) -> Mapping[str, Any]:
        """The arguments as the ledger has them, with a digest in place of each secret. Empty if it was rejected."""
        return self._decode("input") or {}

    @property
    def result(self) -> Any:
        """The recorded result, or None."""
        return self._decode("output")

    @property
    def before(self) -> Any:
        """The before-image, or None if the tool has no capture."""
        return self._decode("captured")

    def _decode(self, name: str) -> Any:
        return decode_payload(self._payloads.get(name) or b"null")

    @property
    def _is_successful_write(self) -> bool:
        return self.succeeded and self._effect is not Effect.NONE


@dataclass(frozen=True, slots=True)
class Ending:
    """A finished run, as the `succeeded` and `keep_open` options receive it.

    Attributes:
        result: The framework's final result.
        calls: The workflow's recorded attempts, oldest first, including those before a pause.
        unrecovered: The failures that no later try has replaced. The default rule objects to them.
        gave_up: Why the framework ended the run unfinished, such as at a step limit, or "". The default rule objects.
        error: The exception that the run raised, or None. Only `keep_open` is asked about such a run.
        text: The text of the model's final answer, or "" if there is none. A structured output is given as JSON.
        missing: The tools in `requires` that have not succeeded.
    """

    result: Any
    calls: tuple[CallRecord, ...]
    unrecovered: tuple[CallRecord, ...]
    gave_up: str = ""
    error: Exception | None = None
    text: str = ""
    missing: tuple[str, ...] = ()


SuccessRule = Callable[[Ending], bool | str]
"""The `succeeded` option."""


def find_unrecovered(
    calls: Sequence[CallRecord], optional: Collection[str], alternatives: Alternatives
) -> tuple[CallRecord, ...]:
    """Return the failures that no later try has replaced. A success of an equal call replaces only its own."""
    failures: dict[str, CallRecord] = {}
    tries: dict[object, CallRecord] = {}
    counted: set[str] = set()
    for call in sorted(calls, key=lambda call: call._ended):
        if not call.succeeded:
            if _is_failure(call, optional):
                failures[call._digest] = call
                tries.setdefault((call._digest, None), call)  # equal failures are one try
            continue
        if failures.pop(call._digest, None) is None and call._step_id not in counted:
            tries[call._step_id] = call
        counted.add(call._step_id)

    def follows(later: CallRecord, failure: CallRecord) -> bool:
        is_same_response = later._turn is not None and later._turn == failure._turn
        could_see_failure = later._began >= failure._ended and not is_same_response
        if later is failure or not could_see_failure:
            return False
        return later.tool == failure.tool or later.tool in alternatives.get(failure.tool, ())

    replacing: dict[object, CallRecord] = {}

    def assign(failure: CallRecord, visited: set[object]) -> bool:
        """Find a try for `failure`, moving other failures to other tries if necessary."""
        usable = [key for key, later in tries.items() if key not in visited and follows(later, failure)]
        visited.update(usable)
        for key in sorted(usable, key=replacing.__contains__):  # the unassigned tries come first
            if key not in replacing or assign(replacing[key], visited):
                replacing[key] = failure
                return True
        return False

    return tuple(failure for failure in failures.values() if not assign(failure, set()))


def find_refused(calls: Sequence[CallRecord], alternatives: Alternatives) -> list[CallRecord]:
    """Return the refused requests that fail no run, but of which its user must hear."""
    counted = [replace(call, _is_handled=False) if call._is_refused else call for call in calls]
    return [call for call in find_unrecovered(counted, (), alternatives) if call._is_refused]


def find_replaced(calls: Sequence[CallRecord], optional: Collection[str]) -> list[str]:
    """Return the tools that have failed, and have succeeded only with other arguments."""
    tools = {call.tool for call in calls if call.succeeded}
    digests = {call._digest for call in calls if call.succeeded}
    return sorted(tools & {call.tool for call in calls if _is_failure(call, optional) and call._digest not in digests})


def find_all_failed(calls: Sequence[CallRecord]) -> list[CallRecord]:
    """Return the failures and refused requests of which no equal call has succeeded."""
    digests = {call._digest for call in calls if call.succeeded}
    return [call for call in calls if call._digest not in digests and (call._is_refused or _is_failure(call, ()))]


def find_unexplained(calls: Sequence[CallRecord]) -> list[CallRecord]:
    """Return the failures that may have taken effect, whatever has replaced them, also of tools without a contract."""
    answered = {call._step_id for call in calls if call.succeeded}
    failures = (call for call in calls if call._step_id not in answered and not call._is_handled)
    return [call for call in failures if call.took_effect is None and call._effect is not Effect.NONE]


def _is_failure(call: CallRecord, optional: Collection[str]) -> bool:
    """The error of an alternative that amends tried does not count, nor does that of a request that was handled."""
    is_excused = call.tool in optional or INSTEAD in call._call_id or call._is_handled
    is_unproven = call._is_guess and call.took_effect is None
    return not call.succeeded and call._effect in _DECLARED and not (is_excused or is_unproven)


def find_missing(calls: Sequence[CallRecord], required: Alternatives) -> list[str]:
    """Return the required names for which none of the tools that satisfy them has succeeded."""
    completed = {call.tool for call in calls if call.succeeded}
    return [name for name, tools in required.items() if completed.isdisjoint(tools)]


def why_failed(ending: Ending, rule: SuccessRule | None, *, is_chat: bool = False, excuses_all: bool = False) -> str:
    """Return why a run that has returned has failed, or "" if it has succeeded. `rule` is the `succeeded` option.

    In a chat, a failure that the model has seen is no objection, and `rule` can only add objections. With
    `excuses_all`, neither is a call that a kill has cut off.
    """
    reasons = [f"the required tool {name} never succeeded" for name in ending.missing]
    if rule is None or is_chat:
        reasons += [ending.gave_up] if ending.gave_up else []
        cut_off = {call._step_id for call in ending.calls if not call.succeeded and not call.error}  # as by a kill
        failures = [call for call in ending.unrecovered if not is_chat or call._step_id in cut_off]
        failures = [] if excuses_all else failures
        reasons += [f"{call.tool} failed{in_brackets(call.error)} and was not recovered" for call in failures]
    verdict = True if rule is None else rule(ending)
    if not isinstance(verdict, bool | str) or verdict == "":
        given = "an empty text" if isinstance(verdict, str) else f"a {type(verdict).__name__}"
        raise TypeError(f"the `succeeded` rule must return True or False, or a reason, not {given}")
    if verdict is not True:
        reasons.append(f"its `succeeded` rule rejected the result{in_brackets(verdict or '')}")
    return "; ".join(reasons)


def in_brackets(error: str) -> str:
    """Return an error message in a form that fits inside a sentence."""
    text = " ".join(error.split()).rstrip(".")
    if len(text) > 200:
        text = re.sub(r"\w{0,30}$", "…", text[:200], count=1)
    return f" ({text})" if text else ""


FILTERED = "the model's response was refused or filtered"
"""Begins the reason of a run whose answer was rejected without an exception."""

REJECTIONS = (
    "agent_framework.exceptions.AgentContentFilterException",
    "agent_framework.exceptions.ChatClientContentFilterException",
    "agent_framework.exceptions.IntegrationContentFilterException",
    "agents.exceptions.InputGuardrailTripwireTriggered",
    "agents.exceptions.ModelRefusalError",
    "agents.exceptions.OutputGuardrailTripwireTriggered",
    "agents.exceptions.ToolInputGuardrailTripwireTriggered",
    "agents.exceptions.ToolOutputGuardrailTripwireTriggered",
    "langchain.agents.middleware._redaction.PIIDetectionError",
    "langchain_core.exceptions.ModelRefusalError",
    "langchain_openai.middleware.openai_moderation.OpenAIModerationError",
    "openai.ContentFilterFinishReasonError",
    "pydantic_ai.exceptions.ContentFilterError",
)
"""The classes with which the frameworks reject an answer. One framework's agent can run inside another's."""


def is_objection(cause: BaseException | str | None, known: tuple[str, ...] = ()) -> bool:
    """Return whether a framework has rejected a run's answer, which is no interruption.

    `cause` is the run's exception, or the reason that its adapter has given. `known` is `Adapter.objections`.
    """
    if not isinstance(cause, BaseException):
        return isinstance(cause, str) and FILTERED in cause
    if is_one_of(cause, REJECTIONS + known) or str(cause).startswith(known):
        return True
    return any(is_objection(each, known) for each in (cause.__cause__, *getattr(cause, "exceptions", ())))
