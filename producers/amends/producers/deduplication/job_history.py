"""What a job's earlier tries have done, in their order. `kept_calls` judges its retry by this. No I/O."""

from __future__ import annotations

from collections import defaultdict
from collections.abc import Iterable, Sequence
from typing import NamedTuple

from amends.producers.deduplication.known_steps import decoded_contract
from amends.schemas.contract import Contract, Effect, Idempotency, find_reads, stays_after_undo
from amends.schemas.facts import StepEvent, StepStatus
from amends.schemas.rules.data_flow import RECORD
from amends.schemas.rules.jobs import NAMED, ON_ERROR, is_run_again

Value = tuple[str, ...]


class EarlierCall(NamedTuple):
    """One attempt at a side effect.

    Attributes:
        item: How often the job had recorded progress before it, by setting a value or committing a transaction.
    """

    started: StepEvent
    contract: Contract
    item: int
    is_refused: bool

    @property
    def value(self) -> Value:
        return name_value(self.contract, self.started.touches)

    @property
    def is_work(self) -> bool:
        """Whether it must not stay beside a changed repeat. A fresh start would also send a second email."""
        is_alarm = self.contract.undo is None and ON_ERROR in self.started.attributes
        return not (is_alarm or stays_after_undo(self.contract) or sets_value(self.contract, self.started.touches))

    def is_for(self, tool_name: str, touches: tuple[str, ...]) -> bool:
        """Whether it is a call of this tool, and no declared resource tells the two apart."""
        own = self.started.touches
        return self.started.tool_name == tool_name and (own == touches or not own or not touches)


def list_calls(events: Sequence[StepEvent]) -> list[EarlierCall]:
    """Return the attempts that a retry can repeat."""
    refused = {each.attempt for each in events if each.status is StepStatus.FAILED}
    calls = []
    item = 0
    for event in events:
        contract = decoded_contract(event.contract)
        if is_run_again(event.tool_name):
            item += 1
        elif contract is not None and contract.effect is not Effect.NONE:
            calls.append(EarlierCall(event, contract, item, event.attempt in refused))
            item += sets_value(contract, event.touches)
    return calls


def find_cursors(calls: Iterable[EarlierCall]) -> dict[Value, set[str]]:
    """Return each value that was set in turns with a tool's calls, and the steps of that tool which it has passed."""
    cursors: dict[Value, set[str]] = defaultdict(set)
    steps_of: dict[str, list[str]] = defaultdict(list)
    first: dict[tuple[Value, str], int] = {}  # how many calls of a tool the value's first write after one has followed
    last: dict[tuple[Value, str], int] = {}
    for call in calls:
        if call.is_work:
            steps_of[call.started.tool_name].append(call.started.step_id)
        elif sets_value(call.contract, call.started.touches) and ON_ERROR not in call.started.attributes:
            for tool_name, steps in steps_of.items():
                first.setdefault((call.value, tool_name), len(steps))
                last[call.value, tool_name] = len(steps)
    for (value, tool_name), count in last.items():
        if count > first[value, tool_name]:
            cursors[value].update(steps_of[tool_name][:count])
    return dict(cursors)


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
