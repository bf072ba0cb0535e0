"""How later calls bear on the undo of earlier ones. No I/O.

A user adds "rent" to her list, and then "milk". She can undo the first turn alone if the ledger shows that the two have
nothing in common. That takes declarations, so any call without them is in the way. Reliance that names nothing, such as
paying "the cart", cannot be seen.
"""

from __future__ import annotations

import re
from collections.abc import Iterable
from contextlib import suppress

from amends.producers.undoing.calls import Call, Finding
from amends.producers.undoing.footprints import NO_IDS, Footprint
from amends.schemas.commands import StatusRecord
from amends.schemas.contract import PLAIN, POSTGRES_TRANSACTION, may_change_id
from amends.schemas.rules.data_flow import UNKNOWN_ID, id_digest, id_fields, list_values, newly_made
from amends.schemas.rules.threads import OlderTurn
from amends.schemas.rules.undo_requests import CallState, DryCheck
from amends.tools.arguments.expressions import SEARCH_ERRORS, compile_expression

NAMES_MAX = 200
"""How many values and tags of kept turns a database can be asked. The thread's index has a copy of each intent."""
_CACHE_BYTES_MAX = 32_000_000
_REACH_BYTES = 8_000  # without its payloads
_YET_TO_UNDO = (CallState.UNDOABLE, CallState.PENDING)
_WORD = re.compile(r"[\w-]+")


class Reach(Footprint):
    """A footprint with everything by which the call may refer to another's record.

    Attributes:
        words: Its arguments, and what may be an id inside them.
        names: The ids that it has made, and the arguments that name its resources.
        answer: The words of a result that has no id field, such as the 17 in "Created order 17".
        subjects: Its `names`, and the arguments that are named like ids.
        is_declared: Whether the ledger shows all that it has worked on.
    """

    def __init__(self, call: Call) -> None:
        super().__init__(call.started, call.outcome)
        given = self.step.input
        self.size_bytes = _REACH_BYTES + len(repr(self.step))
        self.words = list_words(given)
        self.answer = set() if self.made else list_words(self.step.output) - self.words
        self.names = set(self.made)
        for expression in self.contract.resources:
            with suppress(*SEARCH_ERRORS):
                resource = compile_expression(expression).search({"input": given})
                self.names |= self.arguments.intersection(list_values(resource))
        self.subjects = self.names.union(map(str, id_fields(given).values()))
        makes = call.outcome.makes if call.outcome else (UNKNOWN_ID,)
        self.new_ids = newly_made(makes, call.started.uses)
        if self.is_transaction:
            self.is_declared = "claims" in given and "unprotected" not in given
        else:
            hides_new_id = UNKNOWN_ID in makes and not self.made
            self.is_declared = bool(self.resources) and UNKNOWN_ID not in self.resources | self.ids and not hides_new_id


class ReachCache:
    """The calls of closed turns, so that a page of cards reads each later turn once. It is emptied when it is full."""

    def __init__(self) -> None:
        self._turns: dict[tuple[str, int], list[Reach]] = {}
        self._size_bytes = 0

    def find(self, turn: StatusRecord | OlderTurn) -> list[Reach] | None:
        return self._turns.get((turn.workflow_id, turn.folded_to))

    def add(self, turn: StatusRecord, calls: list[Reach]) -> None:
        if self._size_bytes > _CACHE_BYTES_MAX:
            self._turns = {}
            self._size_bytes = 0
        self._turns[turn.workflow_id, turn.folded_to] = calls
        self._size_bytes += _REACH_BYTES + sum(each.size_bytes for each in calls)


def list_words(payload: object) -> set[str]:
    """Return a payload's values, and what may be an id inside them."""
    texts = set(list_values(payload))
    inner = {word for text in texts for word in _WORD.findall(text) if any(map(str.isdigit, word))}
    return (texts | inner) - NO_IDS


def find_reliance(calls: list[Call], kept: list[Reach]) -> dict[str, Finding]:
    """Return the first step on which a kept call may rely, if there is one."""
    for earlier in (Reach(each) for each in calls if each.state in _YET_TO_UNDO):
        for later in kept:
            if why := _explain_reliance(earlier, later):
                cause = f"a later call of {later.step.tool_name} may rely on it: {why}"
                return {earlier.step.step_id: Finding("later", cause)}
    return {}


def describe_kept(calls: list[Call], kept: list[Reach]) -> DryCheck:
    """Return what a database is told of the kept calls. The ledger has no rows, so it cannot compare their keys."""
    if not any(each.started.tool_name == POSTGRES_TRANSACTION for each in calls):
        return DryCheck()
    names = {id_digest(word) for each in kept if not each.is_transaction for word in each.words}
    tags = tuple(each.step.input["tag"] for each in kept if each.is_transaction)
    return DryCheck(kept_names=tuple(sorted(names)), kept_tags=tags)


def find_missed(calls: list[Call], newer: Iterable[Call]) -> dict[str, Finding]:
    """Return the steps whose undos may have found nothing, after the undo of a later call on the same record.

    One turn creates a meeting, and the next deletes it. The deletion's undo creates it again, under a new id, which the
    first undo does not know. If the new id is on record, only an undo that reads its record is believed, because a
    deletion by id also succeeds when it finds nothing. `newer` has the calls of the later turns that other requests
    have undone.
    """
    missed: dict[str, Finding] = {}
    sought: list[Footprint] = []
    blind: list[Footprint] = []
    for number, call in enumerate((*calls, *newer)):
        if call.state is not CallState.UNDONE:
            continue
        later = Footprint(call.started, call.outcome)
        if later.contract.undo is None:  # nothing has looked for its record, as with an agent's own refund
            continue
        if not call.was_found and number < len(calls):
            sought.append(later)
        elif call.was_found and not later.is_new_record:
            cause = f"its record was not found, and the undo of {later.step.tool_name} may have given it a new id"
            has_own_id = call.outcome and call.outcome.generated_id
            for each in sought + blind if call.has_new_id else sought:
                # As in the processor's `works_on_record_of`, two creations share only their collection.
                is_sibling = has_own_id or later.step.tool_name == each.step.tool_name
                resources = set() if is_sibling else each.targets
                is_on_record = (each.made & later.arguments) | (resources & later.targets)
                if is_on_record and may_change_id(later.contract, each.step.tool_name):
                    missed[each.step.step_id] = Finding("missed", cause)
        if later.contract.restores == PLAIN and number < len(calls):
            blind.append(later)
    return missed


def _explain_reliance(earlier: Reach, later: Reach) -> str:
    for each in (earlier, later):
        if not each.is_declared:
            return f"{each.step.tool_name} declares no `resources`, or its ids are unknown"
    if later.is_transaction:
        if not earlier.is_transaction or later.step.input["database"] != earlier.step.input["database"]:
            return "its rows may hold any id from outside their database"
        return "they have a row in common" if _overwrites(later, earlier) or _overwrites(earlier, later) else ""
    if earlier.is_transaction:
        return ""  # the dry check decides
    common = (earlier.names & later.words) | (later.names & earlier.words) | (earlier.answer & later.subjects)
    common |= (earlier.new_ids & later.ids) | (earlier.targets & later.targets)
    return "they have a resource or an id in common" if common else ""


def _overwrites(one: Footprint, other: Footprint) -> bool:
    """Return whether a transaction has written a row or table that another has written or refers to.

    The claims do not link an update to the rows that refer to it, so it counts for all rows that refer to its table.
    """
    updated = {name for name, counts in one.step.input["tables"].items() if counts.get("updated")}
    written = {claim[1:] for claim in one.step.input["claims"] if claim.startswith("w")}
    written |= {f"table {name}" for name in updated - other.step.input["tables"].keys()}
    return any(claim[1:] in written for claim in other.step.input["claims"])
