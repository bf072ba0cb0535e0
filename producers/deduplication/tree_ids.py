"""Notices that a parent and its child, or two children, received the same new object from a service.

The processor undoes such an object once within a workflow, but the workflows of a tree may be on different partitions.
Those that run in one process share this record instead, and the later call gets an unclear origin.

Unrelated workflows are not compared.
"""

from __future__ import annotations

from collections import OrderedDict
from functools import lru_cache

from amends.schemas._record import replace
from amends.schemas.contract import Contract
from amends.schemas.facts import Origin, StepEvent
from amends.schemas.serialization.codec import decode_as

IDS_MAX = 10_000


class TreeIds:
    """The most recent generated ids of a tree. Each change is one dictionary operation, so threads can share it."""

    def __init__(self) -> None:
        self._undos: dict[str, object] = {}  # by tool; an outcome whose write is retried comes without its STARTED
        self._first: OrderedDict[tuple[object, str, bytes | None], str] = OrderedDict()  # the first workflow with an id

    def with_origin(self, outcome: StepEvent, started: StepEvent | None) -> StepEvent:
        """Note an outcome's generated id, and return the outcome with an unclear origin if another workflow has it."""
        tool = outcome.tool_name
        if started is not None and started.contract is not None:
            self._undos[tool] = _identify_undo(started.contract)
        target = self._undos.get(tool, tool), outcome.generated_id, outcome.undo_arguments
        first = self._first.setdefault(target, outcome.workflow_id)
        if len(self._first) > IDS_MAX:
            self._first.popitem(last=False)
        if first == outcome.workflow_id or outcome.origin is not Origin.OWN:
            return outcome
        return replace(outcome, origin=Origin.UNCLEAR)


@lru_cache(maxsize=1_024)
def _identify_undo(encoded_contract: bytes) -> object:
    """Return a value that is equal for tools that share an undo, by the rule of the processor's `generated_target`."""
    contract = decode_as(Contract, encoded_contract)
    terms = contract.undo
    if terms is None:
        return contract.tool_name
    if terms.specification is None:
        return terms.function or terms.handler
    return terms.handler.removeprefix(contract.tool_name), terms.specification
