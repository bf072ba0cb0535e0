"""The exceptions that amends raises in an agent.

Each one says who must act, what happened to the call, whether a retry is safe, and what to do next. Exceptions from a
tool's own code pass through unchanged. All errors can be pickled, so they can cross a process pool or a task queue.
"""

# ruff: noqa: N818 - the names describe the condition
from __future__ import annotations

from collections.abc import Mapping
from enum import StrEnum
from typing import Any, ClassVar

from amends.schemas.text import valid_text


class Fault(StrEnum):
    """The party that must act on an error."""

    LEDGER = "ledger"  # The Kafka brokers, or the network path to them.
    AGENT = "agent"  # The code that makes the call.
    DEVELOPER = "developer"  # The author of the tool's declaration.
    POLICY = "policy"  # A rule rejected the call.
    NOBODY = "nobody"  # No party is at fault: wait or stop.


class CallEffect(StrEnum):
    """What happened to the call that raised an error."""

    NOT_CALLED = "not called"  # The tool was not called.
    UNKNOWN = "unknown"  # An earlier attempt may have taken effect.
    RECORDED = "recorded"  # It is in the ledger, and the processor will decide the outcome.
    NONE = "none"  # The error does not concern a call.


def _rebuild(kind: type[AmendsError], message: str, details: dict[str, Any]) -> AmendsError:
    error = kind.__new__(kind)
    Exception.__init__(error, message)
    error.__dict__.update(details)
    return error


class AmendsError(Exception):
    """The base class of the errors in this module.

    Attributes:
        whose_fault: The party that must act.
        effect: What happened to the call.
        retry_safe: Whether the same call can safely be tried again.
        what_to_do: Advice, which `str()` appends to the message.
    """

    whose_fault: ClassVar[Fault] = Fault.NOBODY
    effect: ClassVar[CallEffect] = CallEffect.NONE
    retry_safe: ClassVar[bool] = False
    what_to_do: str = ""

    def __init__(self, message: str) -> None:
        super().__init__(message)

    @property
    def message(self) -> str:
        """The message without the `what_to_do` advice."""
        return valid_text(str(self.args[0]))

    def __str__(self) -> str:
        separator = "\n" if "\n" in self.message else " "  # a report's last line is not a sentence
        return f"{self.message}{separator}{self.what_to_do}".rstrip()

    def __reduce__(self) -> tuple[Any, ...]:
        return _rebuild, (type(self), self.message, dict(self.__dict__))


class LedgerUnavailable(AmendsError):
    """The STARTED event could not be written, or no processor confirmed it in time, so the tool was not called.

    It is also raised if the process paused for half a lease just before the call, which includes time that a Linux
    machine spent suspended. A job's retry raises it if its earlier attempt is not undone or resolved yet.
    """

    whose_fault = Fault.LEDGER
    effect = CallEffect.NOT_CALLED
    retry_safe = True
    what_to_do = "Nothing was done. Try again when Kafka is reachable. For development, `amends up` starts one."


class LedgerUncertain(AmendsError):
    """Kafka did not acknowledge the STARTED event, so it may or may not be in the ledger.

    The tool was not called, and amends records that as soon as Kafka is reachable.
    """

    whose_fault = Fault.LEDGER
    effect = CallEffect.NOT_CALLED
    retry_safe = True
    what_to_do = "Try again when Kafka is reachable; the tool was not called."


def still_waiting(message: str) -> LedgerUnavailable:
    """Return the error for a wait that ran out although Kafka answered, with advice that does not blame Kafka."""
    error = LedgerUnavailable(message)
    error.what_to_do = "It is safe to try again."
    return error


def wrong_ledger(message: str) -> LedgerUnavailable:
    """Return the error for a ledger that is reachable, but has been replaced or has lost records."""
    error = LedgerUnavailable(message)
    error.what_to_do = "Try again when an operator has recovered the ledger."
    return error


class WorkflowTurned(AmendsError):
    """The workflow is being rolled back or has been rolled back, so the tool was not called."""

    effect = CallEffect.NOT_CALLED
    what_to_do = "Stop: a workflow that is rolled back cannot continue. Its job can only be retried from the start."

    def __init__(self, message: str, *, workflow_id: str = "", phase: str = "", epoch: int = -1) -> None:
        super().__init__(message)
        self.workflow_id = workflow_id
        self.phase = phase
        self.epoch = epoch


class EpochEnded(WorkflowTurned):
    """The workflow is being, or has been, partly rolled back. Calls from the earlier epoch are rejected."""

    what_to_do = (
        "To continue, call wf.undo_to(savepoint), which waits for the rollback and reports what remains. "
        "Otherwise let this error end the workflow."
    )


class _AboutStep(AmendsError):
    def __init__(self, message: str, *, step: str = "") -> None:
        super().__init__(message)
        self.step = step


class AlreadyRunning(_AboutStep):
    """The same call is still running, or another process is running this workflow. `step` identifies the call."""

    whose_fault = Fault.AGENT
    effect = CallEffect.NOT_CALLED
    what_to_do = "Don't repeat it."


class AlreadyEnded(AlreadyRunning):
    """A workflow has ended for good and will not run again, so its queue can drop it.

    Attributes:
        has_succeeded: Whether the job is done. If not, an operator has rolled it back, or has accepted that an effect
            of its failed attempt remains.
    """

    _result = ""  # the payload that `workflow.run` returns instead of raising

    def __init__(self, message: str, *, has_succeeded: bool = False) -> None:
        super().__init__(message)
        self.has_succeeded = has_succeeded


class OutcomeUnknown(_AboutStep):
    """The same call was made before, and it is unknown whether it took effect. `step` identifies that call."""

    whose_fault = Fault.NOBODY
    effect = CallEffect.UNKNOWN
    what_to_do = "Don't repeat it: find out whether it took effect, or let the workflow fail so that it is reconciled."


class NotApproved(_AboutStep):
    """An operator has not approved this call yet, or has rejected it.

    Attributes:
        rejected: Whether the call was rejected, which is final. If not, call again once it has been approved.
        by: The operator who rejected it.
        reason: The reason that the operator gave.
    """

    whose_fault = Fault.POLICY
    effect = CallEffect.NOT_CALLED
    what_to_do = ""
    _is_undecided = False  # the request is open, as opposed to a grant that was not accepted

    def __init__(self, message: str, *, step: str = "", rejected: bool = False, by: str = "", reason: str = "") -> None:
        super().__init__(message, step=step)
        self.rejected = rejected
        self.by = by
        self.reason = reason


class Rejected(AmendsError):
    """A check rejected the call before it ran. `which` names the check, such as "size" or "pre-flight"."""

    whose_fault = Fault.POLICY
    effect = CallEffect.NOT_CALLED
    what_to_do = "The tool was not called."

    def __init__(self, message: str, *, which: str = "") -> None:
        super().__init__(message)
        self.which = which


class AlreadyDone(Rejected):
    """The same call has already succeeded. `output` is its result, and `step` identifies it.

    Raised for a tool with `duplicates="refuse"`, and for a recorder step without `reuse`.
    """

    def __init__(self, message: str, output: Any = None, *, step: str = "") -> None:
        super().__init__(message, which="already done")
        self.output = output
        self.step = step


class GateRejected(Rejected):
    """The pre-flight gate rejected the workflow before its first effect. Later calls and its end raise this too.

    Attributes:
        failures: Why each check failed, by the check's name.
    """

    what_to_do = "Nothing was changed. Fix the cause, and run the job again."

    def __init__(self, message: str, *, workflow_id: str = "", failures: Mapping[str, str] | None = None) -> None:
        super().__init__(message, which="gate")
        self.workflow_id = workflow_id
        self.failures = dict(failures or {})


class NotConfirmed(AmendsError):
    """The workflow reported success, but the processor did not confirm it in time.

    `confirm="raise"` asks for this. A job with `on_existing="retry"`, and a protected agent that is no chat, also get
    it if Kafka has not acknowledged their success, because their work may then be undone.
    """

    whose_fault = Fault.LEDGER
    effect = CallEffect.RECORDED
    what_to_do = "Check the workflow's status later; don't run it again under another id."


class OutsideWorkflow(AmendsError):
    """A tool with side effects was called outside a workflow, where it could not be undone."""

    whose_fault = Fault.AGENT
    effect = CallEffect.NOT_CALLED
    what_to_do = (
        'Call it inside `with workflow("an-id"): ...`. In a thread that you start yourself, use '
        "`contextvars.copy_context().run(...)`. In tests, `amends.tools.set_testing()` runs tools without a workflow."
    )


class ContractError(AmendsError):
    """A tool's declaration or configuration is invalid. The message gives the location and what to change."""

    whose_fault = Fault.DEVELOPER
    effect = CallEffect.NOT_CALLED
    unknown_options: tuple[str, ...] = ()  # lets a contract file's error point to the option's line
    option_path: tuple[str, ...] = ()  # likewise, for a known option


class NoHandler(AmendsError):
    """This process does not have the handler, because its module is not loaded or the tool was renamed."""

    whose_fault = Fault.DEVELOPER
    effect = CallEffect.NOT_CALLED
    what_to_do = "Load the module that declares the tool under the name recorded in the ledger."


class ArgumentsDoNotFit(AmendsError):
    """The recorded arguments do not match the handler's parameters, so the handler was not called."""

    whose_fault = Fault.DEVELOPER
    effect = CallEffect.NOT_CALLED
    what_to_do = "Nothing was sent. Deploy a handler that accepts these arguments, or edit them if an incident is open."


class CannotResend(AmendsError):
    """A call cannot be re-sent from its record, for example because its input was secret or truncated."""

    whose_fault = Fault.DEVELOPER
    effect = CallEffect.NOT_CALLED
