"""What an adapter says about its engine's activities and workflows, and the call ids derived from that. No I/O."""

from __future__ import annotations

from collections.abc import Callable, Mapping
from dataclasses import dataclass, field
from enum import Enum, auto
from typing import Any

from amends.schemas._record import Record
from amends.schemas.keys import digest

_SEPARATOR = "#"
_OWN = "own-"


class Activity(Record):
    """One attempt of an activity, which is the unit of work that an engine retries.

    Attributes:
        workflow_id: The id of the amends workflow, from which a `Watcher` must be able to find the engine's workflow.
            If it is empty, nothing is recorded, and in enforce mode an activity with declared side effects is refused.
        id: An id that is unique in the workflow, or everywhere if there is none, and
            the same for every retry and replay.
        name: The name under which the activity's contract is declared.
        arguments: The arguments by parameter name, without the engine's context objects.
        function: The user's function. Its contract is checked against it, and its annotation rebuilds recorded results.
        parents: The ids of the enclosing amends workflows, outermost first.
        first_until_ms: The Unix time until which no other attempt can have begun, which saves a read of the ledger.
        began_ms: The Unix time at which the engine's workflow began. If it is recent, no earlier run is looked for.
        revived: The engine may have restarted the workflow after its end, so the ledger is searched for an earlier run.
        shared: Those of `workflow_id` and `parents` that callers other than their parent can join.
        precedes_end: The engine's workflow cannot complete before this attempt, so a success belongs to an earlier run.
    """

    workflow_id: str
    id: str
    name: str
    arguments: Mapping[str, Any]
    function: Callable[..., Any] | None = None
    parents: tuple[str, ...] = ()
    first_until_ms: int = 0
    began_ms: int = 0
    revived: bool = False
    shared: frozenset[str] = frozenset()
    precedes_end: bool = False


class State(Enum):
    """The state of an engine's workflow. FAILED includes cancelled, terminated and timed out."""

    RUNNING = auto()
    COMPLETED = auto()
    FAILED = auto()


@dataclass(frozen=True, slots=True)
class Execution:
    """An engine's answer about one workflow.

    Attributes:
        reason: Why it failed, for operators. It is written to the ledger.
        received: For a completed workflow, whether it received the result of each activity, by `Activity.id`. The
            ledger decides for the activities that are not listed.
    """

    state: State
    reason: str = ""
    received: Mapping[str, bool] = field(default_factory=dict)


class Callers(Record):
    """An engine's answer about the workflows that rely on one workflow. The ids are those of amends.

    Attributes:
        parent: The caller whose rollback includes the workflow, or "" if the workflow is independent.
        others: The other callers that the engine can list. Those that recorded their joining need not be among them.
        unlisted: Why there may be further callers, or "" if there are none.
    """

    parent: str = ""
    others: tuple[str, ...] = ()
    unlisted: str = ""


def unrecorded_key(activity: Activity) -> str:
    """Return the idempotency key that an activity's attempts share in observe and off mode."""
    return "amends-bare-" + digest(repr((activity.workflow_id, activity.id, activity.name)).encode())[:32]


def call_id_prefix(activity_id: str) -> str:
    """Return the start of the ids that amends derives for an activity's calls."""
    return activity_id + _SEPARATOR


def own_call_id(activity_id: str, call_digest: str) -> str:
    """Return the call id of the step that stands for the activity itself.

    It includes the arguments, because an engine that takes another path after a reset reuses its activity ids.
    """
    return f"{call_id_prefix(activity_id)}{_OWN}{call_digest}"


def call_group(call_id: str) -> str:
    """Return the id of the activity that a derived call id belongs to. An id that a caller chose is its own group."""
    return call_id.rpartition(_SEPARATOR)[0] or call_id


def is_own_call(call_id: str) -> bool:
    """Return whether a call id comes from `own_call_id`."""
    return call_id.startswith(call_id_prefix(call_group(call_id)) + _OWN)
