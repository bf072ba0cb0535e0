"""The options that every `protect` function takes."""

from __future__ import annotations

import difflib
import inspect
import logging
from collections.abc import Callable, Mapping, Sequence
from dataclasses import dataclass, replace
from typing import TYPE_CHECKING, Any, Literal, TypedDict, cast

from amends.integrations._unclassified import Unclassified
from amends.integrations.agents.base.ending import Ending, SuccessRule
from amends.integrations.agents.base.identity import Chosen
from amends.producers import Runtime, extension, workflow
from amends.producers.extension.model import Preflight
from amends.schemas.policy import Policy
from amends.tools.definition.durations import DEFAULT_PAUSE, Duration, duration_ms

if TYPE_CHECKING:
    from amends.integrations.gate import Gate

logger = logging.getLogger(__name__)

Convert = Callable[[dict[str, Any]], Mapping[str, Any]]


class Options(TypedDict, total=False):
    """The keyword arguments of `protect`. Tools are named as the model sees them, or as their contracts name them.

    Attributes:
        contracts: Modules, files and `contract(...)` objects that describe tools by name. Contracts for requests,
            such as "stripe", go to `intercept`.
        chat: A person reads each answer. A turn that ends with a complete answer is then kept even if a call has
            failed, and a new message ends a paused task without undoing it. Show that person the `notice` of
            `answering`. `requires` and `succeeded` can still fail a turn. They are also asked at each pause, when
            there is no answer yet. If they object, a message or an expiry that ends that pause undoes the task.
            After an error, Stop or a kill, "keep" keeps a turn's finished calls without asking `succeeded`, whereas
            True undoes them. Beside `requires` or `keep_open`, "keep" logs a warning and acts as True.
        unclassified: What to do with a tool that has no contract: `record` it (the default), so that a rollback leaves
            it to an operator, `block` it, or `allow` it without a record.
        requires: The run fails unless each of these tools, or a declared alternative, has succeeded.
        optional: Tools whose failure does not fail the run.
        succeeded: Decides whether a run that has returned has succeeded. In place of False, it can return a reason,
            which the next attempt's model is told. `requires` still applies.
        keep_open: Returns whether a run's task stays open, paused, for the thread's next message to continue. It is
            asked before `succeeded`, and also when the run raises, but not about a child workflow, an interrupt, a
            cancellation, an error of amends or a task that is being rolled back. If it raises or returns anything
            other than a bool, the task stays open and the run raises that error.
        overlap: With `refuse`, a new task raises `EarlierTaskOpen` before it starts if another task of its
            thread is running. With `allow`, only an equal call is refused. The default is `allow`, unless the agent
            has `chat` or `keep_open`. By default, a chat lets a new message pass a turn that has had no effect yet.
            In a chat with `allow`, an equal call first waits for the other turn's end, by default for ten minutes.
            After that, its turn offers Retry, which can make the call again.
        pause: How long an interrupted run can be resumed, or an open task continued, before it is rolled back.
            Default: 24 hours.
        retries: How often to retry a failed call of a tool with side effects, for all such tools or by name.
        retry_delay: The wait before the first retry, which doubles each time. Default: 200 ms.
        alternatives: For each tool, the tools whose success recovers its failure. In a mapping, each has a function
            that converts the arguments.
        try_alternatives: Whether amends calls the alternatives after a definite failure (the default), or leaves that
            to the model.
        on_rollback: Whether a run that ends with a failure raises `RolledBack` (the default) or returns its result. An
            exception from the agent always propagates.
        resolve_within: How long to wait for unknown outcomes to be resolved. Default: 90 seconds. With
            `chat="keep"`, an answer waits for ten seconds at most, unless such an outcome may decide whether the turn
            succeeds.
        report_within: How long to wait for the run's own rollback before reporting on it, or for that of the thread's
            earlier task. Default: 30 seconds.
        workflow_id: The workflow's id, or a function that builds it from the framework's thread id and task id.
        on_end: Called with each `Run` when it has ended.
        gate: True, or a `Gate` with further tools and checks, to check the agent's tools before a run's first effect.
            A rejected run raises `GateRejected`.
        agent_name: The `agent` argument of `workflow`. The remaining options are passed to `workflow` unchanged.
    """

    contracts: Any
    chat: bool | Literal["keep"]
    unclassified: Literal["record", "block", "allow"]
    requires: Sequence[str]
    optional: Sequence[str]
    succeeded: Callable[[Ending], bool | str]
    keep_open: Callable[[Ending], bool]
    overlap: Literal["allow", "refuse"]
    pause: Duration
    retries: int | Mapping[str, int]
    retry_delay: Duration
    alternatives: Mapping[str, Sequence[str] | Mapping[str, Convert]]
    try_alternatives: bool
    on_rollback: Literal["raise", "return"]
    resolve_within: Duration
    report_within: Duration
    workflow_id: str | Callable[[str | None, str | None], str]
    # The argument is a `Run`, which a higher layer defines. A protocol here would reject a function that takes a `Run`.
    on_end: Callable[[Any], None]
    agent_name: str
    on_existing: Literal["refuse", "retry", "resume"]
    lease: Duration
    deadline: Duration
    confirm_within: Duration
    confirm: Literal["warn", "raise"]
    traceparent: str
    runtime: Runtime
    policy: Policy
    requested_by: str
    parent: str
    detached: bool
    preflight: Preflight
    tenant: str
    release: str
    undo_for: Duration
    gate: bool | extension.Gate


_OF_WORKFLOW = (
    *("on_existing", "lease", "deadline", "confirm_within", "confirm", "traceparent"),
    *("runtime", "policy", "requested_by", "parent", "detached", "preflight", "tenant", "release", "undo_for"),
)
_OF_WHOLE_TASK = ("on_existing", "traceparent", "parent", "detached")


@dataclass(frozen=True, slots=True)
class Settings:
    """Validated options, with their defaults."""

    unclassified: Unclassified
    requires: tuple[str, ...]
    optional: tuple[str, ...]
    succeeded: SuccessRule | None
    pause: Duration
    retries: int | Mapping[str, int]
    retry_delay_ms: int
    alternatives: Mapping[str, Mapping[str, Convert]]
    try_alternatives: bool
    raises: bool
    resolve_within: Duration
    report_within: Duration
    workflow_id: Chosen
    on_end: Callable[[Any], None] | None
    of_workflow: Mapping[str, Any]
    gate: Gate | None = None
    keep_open: Callable[[Ending], bool] | None = None
    refuses_overlap: bool = False
    is_chat: bool = False
    keeps_finished: bool = False
    fences_talk: bool = False  # a new message stops a running turn without effects from acting
    outermost: Settings | None = None  # for a sub-agent, the settings of the agent that the user has protected

    def for_child(self) -> Settings:
        """Return the settings of a sub-agent, without those that describe the whole task. The outer gate covers it."""
        return replace(
            self,
            requires=(),
            succeeded=None,
            keep_open=None,
            keeps_finished=False,
            raises=True,
            workflow_id=None,
            on_end=None,
            gate=None,
            of_workflow={name: value for name, value in self.of_workflow.items() if name not in _OF_WHOLE_TASK},
            outermost=self.outermost or self,
        )

    def find_runtime(self) -> Runtime | None:
        """Return the runtime, or None if nothing is recorded."""
        return extension.recording_runtime(self.of_workflow.get("runtime"))

    def tool_names(self) -> set[str]:
        """Return the tool names that the options mention."""
        names = {*self.requires, *self.optional, *self.alternatives}
        return names.union(*self.alternatives.values(), () if isinstance(self.retries, int) else self.retries)


def read_options(options: Options) -> Settings:
    """Validate `options`. Raises `TypeError` or `ValueError`, which names the option."""
    given = {name: value for name, value in cast("Mapping[str, Any]", options).items() if value is not None}
    for name in sorted(given.keys() - Options.__annotations__.keys()):
        alike = difflib.get_close_matches(name, Options.__annotations__, 1)
        raise TypeError(f"protect() has no option {name!r}" + (f"; did you mean {alike[0]!r}?" if alike else ""))
    for name in ("succeeded", "keep_open", "on_end"):
        if name in given and not callable(given[name]):
            raise TypeError(f"{name} must be a function, not {given[name]!r}")
    if inspect.iscoroutinefunction(given.get("keep_open")):
        raise TypeError("keep_open must be a plain function, not an `async` one")
    retries = given.get("retries", 0)
    counts = retries.values() if isinstance(retries, Mapping) else [retries]
    if not all(type(count) is int and count >= 0 for count in counts):  # `isinstance` would accept a bool
        raise ValueError(f"retries must be a number from 0, or such a number for each tool name, not {retries!r}")
    of_workflow = {name: given[name] for name in _OF_WORKFLOW if name in given}
    of_workflow["agent"] = given.get("agent_name")
    workflow("validation", **of_workflow)  # its constructor checks these options, and it is never entered
    for name in of_workflow.keys() & {"lease", "deadline", "confirm_within"}:
        _duration(given, name, "")
    is_chat = given.get("chat", False)
    if not isinstance(is_chat, bool) and is_chat != "keep":
        raise TypeError(f"chat must be True or False, or 'keep', not {is_chat!r}")
    is_whole = bool(given.get("requires") or given.get("keep_open"))
    if is_chat == "keep" and is_whole:
        logger.warning('`requires` and `keep_open` make a task all or nothing, so chat="keep" acts as chat=True.')
    # The first choice is the default.
    overlaps = ("refuse", "allow") if is_chat or "keep_open" in given else ("allow", "refuse")
    return Settings(
        unclassified=Unclassified.parse(given.get("unclassified", "record")),
        requires=_names("requires", given.get("requires", ())),
        optional=_names("optional", given.get("optional", ())),
        succeeded=given.get("succeeded"),
        pause=_duration(given, "pause", DEFAULT_PAUSE),
        retries=retries,
        retry_delay_ms=duration_ms(_duration(given, "retry_delay", "200ms")),
        alternatives=_alternatives(given.get("alternatives", {})),
        try_alternatives=given.get("try_alternatives", True),
        raises=_choice(given, "on_rollback", "raise", "return") == "raise",
        resolve_within=_duration(given, "resolve_within", "90s"),
        report_within=_duration(given, "report_within", "30s"),
        workflow_id=given.get("workflow_id"),
        on_end=given.get("on_end"),
        of_workflow=of_workflow,
        gate=_gate(given.get("gate", False)),
        keep_open=given.get("keep_open"),
        refuses_overlap=_choice(given, "overlap", *overlaps) == "refuse",
        is_chat=bool(is_chat),
        keeps_finished=is_chat == "keep" and not is_whole,
        fences_talk=bool(is_chat)
        and not given.keys() & {"overlap", "keep_open"}
        and given.get("unclassified") != "allow",
    )


def _gate(given: object) -> Gate | None:
    if given is False:
        return None
    from amends.integrations.gate import Gate  # an agent without a gate does not pay for the import

    if given is not True and not isinstance(given, Gate):
        raise TypeError(f"gate must be True, False or an amends.integrations.gate.Gate, not a {type(given).__name__}")
    return Gate() if given is True else given


def _choice(given: Mapping[str, Any], name: str, *choices: str) -> str:
    value: str = given.get(name, choices[0])
    if value not in choices:
        raise ValueError(f"{name} must be one of {', '.join(map(repr, choices))}, not {value!r}")
    return value


def _duration(given: Mapping[str, Any], name: str, default: str) -> Duration:
    value: Duration = given.get(name, default)
    try:
        duration_ms(value)
    except (TypeError, ValueError) as error:
        raise ValueError(f"{name}: {error}") from None
    return value


def _names(option: str, value: Any) -> tuple[str, ...]:
    if not isinstance(value, list | tuple | set | frozenset) or not all(isinstance(name, str) for name in value):
        raise TypeError(f"{option} must be a list of tool names, not {value!r}")
    return tuple(value)


def _alternatives(value: Any) -> dict[str, Mapping[str, Convert]]:
    if not isinstance(value, Mapping):
        raise TypeError(f"alternatives must map each tool name to its alternatives, not {value!r}")
    found: dict[str, Mapping[str, Convert]] = {}
    for name, others in value.items():
        is_converted = isinstance(others, Mapping) and all(map(callable, others.values()))
        found[name] = others if is_converted else dict.fromkeys(_names(f"alternatives[{name!r}]", others), dict)
    return found
