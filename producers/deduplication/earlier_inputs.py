"""Compares a new call with the recorded arguments of the calls that other scopes of its workflow have made. No I/O."""

from __future__ import annotations

import re
from collections import defaultdict
from collections.abc import Collection, Mapping
from operator import itemgetter
from typing import Any

from amends.producers.deduplication.known_steps import decoded_contract
from amends.producers.deduplication.timestamps import Stamped, differ_in_timestamps, split_times
from amends.producers.model.effects import Admit
from amends.schemas.attributes.workflows import PAUSED
from amends.schemas.facts import Fact, StepEvent, WorkflowEvent
from amends.schemas.payload.codec import decoded_form
from amends.schemas.rules.repeats import Likeness, Write, digest_work, first_argument, is_work

_CREDENTIAL = re.compile(r"token|\w*((access|auth|api|bearer|session)_?(token|key)|authorization|credentials?|jwt)")
"""The names of secrets that say nothing of the work, unlike `card_token` or `license_key`."""


class EarlierInputs:
    """The calls of other scopes. Not thread-safe: the caller holds the scope's lock.

    Attributes:
        met: The steps that this scope has repeated.
        handed_over_at: The offset at which a scope has last paused the workflow or left it open, or -1.
    """

    def __init__(self) -> None:
        self.has_any = False
        self.met: set[str] = set()
        self.handed_over_at = -1
        self._leases: dict[str, int] = {}  # by instance, as its STARTED has set it
        self._by_item: dict[tuple[str, frozenset[str]], list[Write]] = defaultdict(list)  # by tool and resources
        self._unread: dict[str, list[Write]] = defaultdict(list)  # by tool, those that `_parameters` lacks
        self._parameters: dict[str, set[frozenset[str]]] = defaultdict(set)  # by tool
        self._stamped: dict[Write, Stamped] = {}  # of those that a call was compared with

    def add(self, started: StepEvent) -> None:
        if (contract := decoded_contract(started.contract)) is not None:
            self.has_any = True
            write = Write(contract, started)
            self._by_item[started.tool_name, frozenset(started.touches)].append(write)
            self._unread[started.tool_name].append(write)

    def follow_hand_overs(self, offset: int, event: Fact) -> None:
        """Note an event. A scope that leaves its workflow open on purpose sets a pause or another lease."""
        if isinstance(event, WorkflowEvent) and event.lease_ms:
            usual_ms = self._leases.setdefault(event.instance, event.lease_ms)
            if PAUSED in event.attributes or event.lease_ms != usual_ms:
                self.handed_over_at = offset

    def list_added(self, tool_name: str, parameters: Collection[str]) -> list[frozenset[str]]:
        """Return the parameters that a deployment has added to a tool, for each of its earlier signatures."""
        signatures = self._parameters[tool_name]
        signatures.update(frozenset(each.arguments) for each in self._unread.pop(tool_name, ()))
        names = frozenset(parameters)
        return [names - each for each in sorted(signatures, key=sorted) if each < names]

    def list_like(self, call: Admit, wall_ms: int) -> list[tuple[str, Likeness]]:
        """Return the steps that this scope has not repeated, and that a new call may stand for in other words."""
        contract = call.contract
        if not is_work(contract, call.touches):
            return []
        writes = self._by_item.get((contract.tool_name, frozenset(call.touches)), ())
        others = [
            it for it in writes if it.started.step_id not in self.met and it.started.call_digest != call.call_digest
        ]
        if not others:
            return []
        work = digest_work(contract, call.arguments)
        stamped = split_times(decoded_form(dict(call.arguments)), ignores_secrets=bool(call.touches))
        found = []
        for each in others:
            if each not in self._stamped:
                self._stamped[each] = split_times(each.arguments, ignores_secrets=bool(call.touches))
            is_later = differ_in_timestamps(self._stamped[each], stamped, each.started.timestamp_ms, wall_ms)
            found.append((each.started.step_id, _compare(call, work, each, has_new_timestamp=is_later)))
        found.sort(key=itemgetter(1), reverse=True)  # the closest first
        return [(id, likeness) for id, likeness in found if likeness is not Likeness.NONE]

    def list_for_item(self, call: Admit) -> set[str]:
        """Return the steps of a tool without resources that have a call's first argument."""
        writes = self._by_item[call.contract.tool_name, frozenset()]
        first = first_argument(call.arguments)
        return {it.started.step_id for it in writes if first <= it.arguments.items()}

    def has_only_new_credentials(self, call: Admit, step_id: str) -> bool:
        """Return whether each secret in which a call differs from a step is named like a credential."""
        writes = self._by_item[call.contract.tool_name, frozenset(call.touches)]
        earlier = next(each.arguments for each in writes if each.started.step_id == step_id)
        now = decoded_form(dict(call.arguments))
        return all(_CREDENTIAL.fullmatch(name.lower()) for name in now if now[name] != earlier.get(name))


def _compare(call: Admit, work: str, earlier: Write, *, has_new_timestamp: bool) -> Likeness:
    contract = call.contract
    if work == earlier.work:
        return Likeness.DISGUISED
    if has_new_timestamp:
        return Likeness.REWORDED
    if not call.touches:
        return Likeness.SIMILAR

    def digest_core(arguments: Mapping[str, Any]) -> str:
        wording = {name for name in call.optional if isinstance(arguments.get(name), str | None)}
        return digest_work(contract, {name: arguments[name] for name in arguments if name not in wording})

    # The optional arguments of a tool with a capture are usually the fields that it updates.
    is_reworded = not contract.captures and digest_core(call.arguments) == digest_core(earlier.arguments)
    return Likeness.REWORDED if is_reworded else Likeness.SIMILAR
