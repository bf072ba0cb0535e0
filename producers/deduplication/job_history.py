"""What a job's earlier tries have done, in their order. `kept_calls` judges its retry by this. No I/O."""

from __future__ import annotations

from collections import defaultdict
from collections.abc import Iterable, Sequence
from dataclasses import dataclass

from amends.producers.deduplication.known_steps import SUCCEEDED, WITHOUT_EFFECT, decoded_contract
from amends.schemas.attributes.jobs import COMMITTED, NAMED, UNCOMMITTED
from amends.schemas.contract import Contract, Effect, Idempotency
from amends.schemas.facts import LedgerEvent, StepEvent, StepStatus, WorkflowEvent
from amends.schemas.rules.jobs import is_run_again
from amends.schemas.rules.repeats import Write, is_same_item, sets_value

Value = tuple[str, ...]

_OUTCOMES = {SUCCEEDED, StepStatus.UNKNOWN, *WITHOUT_EFFECT}
ALIKE_FAILURES = 3
_DATA_ERRORS = frozenset(
    f"builtins.{kind.__name__}"
    for kind in (KeyError, IndexError, LookupError, AttributeError, TypeError, FileNotFoundError)
)
"""An outage also fails every try alike, so only these errors count."""


@dataclass(eq=False)
class JobCall(Write):
    """One attempt at a side effect.

    Attributes:
        progress: Grows whenever the job sets a value or commits a transaction.
    """

    progress: int = 0

    @property
    def is_refused(self) -> bool:
        return self.outcome is not None and self.outcome.status is StepStatus.FAILED

    @property
    def has_result(self) -> bool:
        return self.outcome is not None and self.outcome.output_payload not in (None, b"null")

    @property
    def value(self) -> Value:
        return name_value(self.contract, self.started.touches)

    def is_for(self, tool_name: str, touches: tuple[str, ...]) -> bool:
        """Whether it is a call of this tool, and no declared resource tells the two apart."""
        return self.started.tool_name == tool_name and is_same_item(self.started.touches, touches)


def list_calls(events: Sequence[StepEvent]) -> list[JobCall]:
    """Return the attempts that a retry can repeat."""
    outcomes = {each.attempt: each for each in events if each.status in _OUTCOMES}
    calls = []
    progress = 0
    for event in events:
        contract = decoded_contract(event.contract)
        if is_run_again(event.tool_name):
            progress += 1
        elif contract is not None and contract.effect is not Effect.NONE:
            calls.append(JobCall(contract, event, outcomes.get(event.attempt), progress))
            progress += sets_value(contract, event.touches)
    return calls


def find_fallbacks(calls: Iterable[JobCall]) -> dict[str, set[str]]:
    """Return, by the digest of a call, the steps that may have taken its place while it was refused."""
    fallbacks: dict[str, set[str]] = defaultdict(set)
    refused: dict[str, JobCall] = {}
    for call in calls:
        started = call.started
        refused.pop(started.call_digest, None)
        for digest, other in refused.items():
            if other.is_for(started.tool_name, started.touches):
                fallbacks[digest].add(started.step_id)
        if call.is_refused and NAMED not in started.attributes:
            refused[started.call_digest] = call
    return dict(fallbacks)


def name_value(contract: Contract, touches: tuple[str, ...]) -> Value:
    """Name what a call writes. All tools that set one resource may write the same value, as lock and unlock do."""
    overwrites = contract.captures or contract.call.idempotency is Idempotency.NATURAL
    return touches if touches and overwrites else (contract.tool_name, *touches)


def list_committed(history: Sequence[LedgerEvent]) -> set[str]:
    """Return the steps that have at some time been in effect with no write left open."""
    successes = (it for it in history if isinstance(it, StepEvent) and it.status is SUCCEEDED)
    committed = {it.step_id for it in successes if UNCOMMITTED not in it.attributes}
    return committed.union(it.attributes.get(COMMITTED, "") for it in history if isinstance(it, WorkflowEvent))


def list_cut_off_in_transaction(calls: Sequence[JobCall]) -> set[str]:
    """Return the steps whose process died inside a tool that may have written in its caller's transaction."""
    cut_off = {it.started.step_id for it in calls if it.outcome is None and UNCOMMITTED in it.started.attributes}
    return cut_off - {each.started.step_id for each in calls if each.has_succeeded}


def list_doubted(history: Sequence[LedgerEvent], calls: Sequence[JobCall]) -> set[str]:
    """Return the steps that a retry sends again if they have a key, although nothing shows that they are gone.

    A tool that a kill has cut off may have done only its first half, even if a probe has found that. And if the last
    tries have failed alike on their data without getting further, a recorded result may be stale: its scratch file is
    gone, or it lacks a field that the new code reads.
    """
    last_attempts = {each.started.step_id: each for each in calls}
    doubted = {each.started.step_id for each in calls if each.outcome is None}
    doubted -= {each.started.step_id for each in calls if each.has_succeeded}
    errors: list[str] = []
    for event in history:
        if isinstance(event, WorkflowEvent) and event.error is not None:
            errors.append(event.error.type)
        elif isinstance(event, StepEvent) and event.status is SUCCEEDED and event.step_id in last_attempts:
            errors.clear()
    last = errors[-ALIKE_FAILURES:]
    if len(last) == ALIKE_FAILURES and len(set(last)) == 1 and last[0] in _DATA_ERRORS:
        doubted.update(id for id, each in last_attempts.items() if each.has_result)
    return doubted
