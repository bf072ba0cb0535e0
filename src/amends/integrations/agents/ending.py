"""The rule that decides whether a finished run has succeeded. No I/O.

A failure is an error from a tool with declared side effects, unless the tool is `optional`. Invalid arguments and
rejected approvals are not failures. A failure is recovered by a later success of the same tool or of a declared
alternative. Each success recovers one failure, and equal retries count as one. Calls from the same model response do
not recover each other. An intercepted request is not a failure if its tool catches the error and returns a result.

A call can take effect even though the model saw an error, as after a timeout. amends resolves such outcomes first. If
the model booked another car instead, the run succeeds and only the abandoned booking is undone. If a later call used
that booking, or it has no undo, amends opens an incident instead. If the model gave up, the run fails even though the
call took effect.
"""

from __future__ import annotations

from collections.abc import Collection, Mapping, Sequence
from dataclasses import dataclass, field
from typing import Any

from amends.schemas.contract import Effect

INSTEAD = "/instead/"
"""Separates the id of a failed call from the name of the alternative that amends called in its place."""

_DECLARED = frozenset({Effect.REVERSIBLE, Effect.COMPENSABLE, Effect.IRREVERSIBLE})


@dataclass(slots=True)
class CallRecord:
    """One attempt at a recorded tool call.

    Attributes:
        tool: The tool's name in the ledger.
        succeeded: Whether the model received a result rather than an error.
        took_effect: Whether the attempt changed anything, or None if that is unknown.
        error: The error's message, with secrets redacted.
    """

    tool: str
    succeeded: bool
    took_effect: bool | None = None
    error: str = ""
    _effect: Effect = field(default=Effect.COMPENSABLE, repr=False)
    _digest: str = field(default="", repr=False)  # equal for equal tool and arguments
    _step_id: str = field(default="", repr=False)
    _began: int = field(default=0, repr=False)  # positions in the order of the run's events
    _ended: int = field(default=0, repr=False)
    _turn: str | None = field(default=None, repr=False)
    _call_id: str = field(default="", repr=False)
    _overwrites: bool = field(default=False, repr=False)  # it has a before-image
    _is_error_text: bool = field(default=False, repr=False)  # the tool answered with an error in words
    _is_left: bool = field(default=False, repr=False)  # if the run succeeds, it is reported and not waited for
    _is_request: bool = field(default=False, repr=False)
    _is_handled: bool = field(default=False, repr=False)  # a failed request, whose tool returned a result all the same


@dataclass(frozen=True, slots=True)
class Ending:
    """A finished run, as the `succeeded` and `keep_open` options receive it.

    Attributes:
        result: The framework's final result.
        calls: The workflow's recorded attempts, oldest first, including those before a pause.
        unrecovered: The failures that the default rule objects to.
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


def find_unrecovered(
    calls: Sequence[CallRecord], optional: Collection[str], alternatives: Mapping[str, Collection[str]]
) -> tuple[CallRecord, ...]:
    """Return the failures of tools with declared side effects that have no later success of their own.

    Equal failures count once. A success recovers one failure: an equal one if there is any, or else one of the same
    tool or of a tool that has it as an alternative. The failure of an alternative that amends tried does not count,
    and neither does that of a request whose error its tool has handled.
    """
    failures: dict[str, CallRecord] = {}
    spare: dict[str, CallRecord] = {}
    counted: set[str] = set()
    for call in sorted(calls, key=lambda call: call._ended):
        if not call.succeeded:
            is_excused = call.tool in optional or INSTEAD in call._call_id or call._is_handled
            if call._effect in _DECLARED and not is_excused:
                failures.setdefault(call._digest, call)
            continue
        if failures.pop(call._digest, None) is None and call._step_id not in counted:
            spare[call._step_id] = call
        counted.add(call._step_id)

    def recovers(success: CallRecord, failure: CallRecord) -> bool:
        if success._began < failure._ended or (success._turn is not None and success._turn == failure._turn):
            return False
        return success.tool == failure.tool or success.tool in alternatives.get(failure.tool, ())

    recovered_by: dict[str, CallRecord] = {}

    def assign(failure: CallRecord, tried: set[str]) -> bool:
        """Find a success for `failure`, moving other failures to other successes if necessary."""
        usable = [step for step, success in spare.items() if step not in tried and recovers(success, failure)]
        tried.update(usable)
        for step in sorted(usable, key=recovered_by.__contains__):
            if step not in recovered_by or assign(recovered_by[step], tried):
                recovered_by[step] = failure
                return True
        return False

    return tuple(failure for failure in failures.values() if not assign(failure, set()))


def find_missing(calls: Sequence[CallRecord], required: Mapping[str, Collection[str]]) -> list[str]:
    """Return the required names for which none of the tools that satisfy them has succeeded."""
    completed = {call.tool for call in calls if call.succeeded}
    return [name for name, tools in required.items() if completed.isdisjoint(tools)]


def why_failed(ending: Ending, missing: Sequence[str], own_verdict: bool | None) -> str:
    """Return why the run has failed, or "" if it has succeeded. `own_verdict` replaces the default rule unless None."""
    reasons = [f"the required tool {name} never succeeded" for name in missing]
    if own_verdict is None:
        reasons += [ending.gave_up] if ending.gave_up else []
        reasons += [f"{call.tool} failed{in_brackets(call.error)} and was not recovered" for call in ending.unrecovered]
    elif not own_verdict:
        reasons.append("its `succeeded` rule rejected the result")
    return "; ".join(reasons)


def in_brackets(error: str) -> str:
    """Return an error message in a form that fits inside a sentence."""
    text = " ".join(error.split()).rstrip(".")[:200]
    return f" ({text})" if text else ""
