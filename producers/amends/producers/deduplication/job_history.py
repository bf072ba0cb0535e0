"""What a job's earlier tries have done, in their order. `kept_calls` judges its retry by this. No I/O."""

from __future__ import annotations

from collections import defaultdict
from collections.abc import Iterable, Sequence
from typing import NamedTuple

from amends.producers.deduplication.known_steps import decoded_contract
from amends.schemas.contract import Contract, Effect, Idempotency, find_reads, stays_after_undo
from amends.schemas.facts import StepEvent, StepStatus
from amends.schemas.rules.data_flow import RECORD
from amends.schemas.rules.jobs import NAMED, is_run_again

Value = tuple[str, ...]


class EarlierCall(NamedTuple):
    """One attempt at a side effect.

    Attributes:
        progress: Grows whenever the job sets a value or commits a transaction.
    """

    started: StepEvent
    contract: Contract
    progress: int
    is_refused: bool

    @property
    def value(self) -> Value:
        return name_value(self.contract, self.started.touches)

    @property
    def is_work(self) -> bool:
        """Whether a changed repeat would double it. A value is overwritten, and no rollback takes an email back."""
        return not (stays_after_undo(self.contract) or sets_value(self.contract, self.started.touches))

    def is_for(self, tool_name: str, touches: tuple[str, ...]) -> bool:
        """Whether it is a call of this tool, and no declared resource tells the two apart."""
        own = self.started.touches
        return self.started.tool_name == tool_name and (own == touches or not own or not touches)


def list_calls(events: Sequence[StepEvent]) -> list[EarlierCall]:
    """Return the attempts that a retry can repeat."""
    refused = {each.attempt for each in events if each.status is StepStatus.FAILED}
    calls = []
    progress = 0
    for event in events:
        contract = decoded_contract(event.contract)
        if is_run_again(event.tool_name):
            progress += 1
        elif contract is not None and contract.effect is not Effect.NONE:
            calls.append(EarlierCall(event, contract, progress, event.attempt in refused))
            progress += sets_value(contract, event.touches)
    return calls


def find_fallbacks(calls: Iterable[EarlierCall]) -> dict[str, set[str]]:
    """Return, by the digest of a call, the steps that may have taken its place while it was refused."""
    fallbacks: dict[str, set[str]] = defaultdict(set)
    refused: dict[str, EarlierCall] = {}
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
    """Name what a call writes. All tools that overwrite one resource may write the same value."""
    return touches if touches and contract.captures else (contract.tool_name, *touches)


def sets_value(contract: Contract, touches: tuple[str, ...]) -> bool:
    """Whether a call is declared to set a value. A before-image does not say so, as the call may add to it."""
    if contract.tool_name.endswith((".update", ".replace")) and any(key.startswith(RECORD) for key in touches):
        return True  # `catalog.rest` gives its contracts these names
    reads = find_reads(contract, contract.writes)
    is_absolute = bool(contract.writes) and not (reads.output or reads.captured)
    return is_absolute or contract.call.idempotency is Idempotency.NATURAL
