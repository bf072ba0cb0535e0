"""Compares a new call with the recorded arguments of the calls that other scopes of its workflow have made. No I/O."""

from __future__ import annotations

import re
from collections import defaultdict
from collections.abc import Collection

from amends.producers.deduplication.known_steps import decoded_contract
from amends.producers.model.effects import Admit
from amends.schemas.facts import StepEvent
from amends.schemas.payload.codec import decoded_form
from amends.schemas.rules.repeats import Write, digest_work, is_work

_CREDENTIAL = re.compile(r"token|\w*((access|auth|api|bearer|session)_?(token|key)|authorization|credentials?|jwt)")
"""The names of secrets that say nothing of the work, unlike `card_token` or `license_key`."""


class EarlierInputs:
    """The calls of other scopes. Not thread-safe: the caller holds the scope's lock.

    Attributes:
        met: The steps that this scope has repeated.
        renewed: The steps that it has asked for with another secret. They are not met until they succeed.
    """

    def __init__(self) -> None:
        self.has_any = False
        self.met: set[str] = set()
        self.renewed: set[str] = set()
        self._by_item: dict[tuple[str, frozenset[str]], list[Write]] = defaultdict(list)  # by tool and resources
        self._unread: dict[str, list[Write]] = defaultdict(list)  # by tool, those that `_parameters` lacks
        self._parameters: dict[str, set[frozenset[str]]] = defaultdict(set)  # by tool

    def add(self, started: StepEvent) -> None:
        if (contract := decoded_contract(started.contract)) is not None:
            self.has_any = True
            write = Write(contract, started)
            self._by_item[started.tool_name, frozenset(started.touches)].append(write)
            self._unread[started.tool_name].append(write)

    def list_added(self, tool_name: str, parameters: Collection[str]) -> list[frozenset[str]]:
        """Return the parameters that a deployment has added to a tool, for each of its earlier signatures."""
        signatures = self._parameters[tool_name]
        signatures.update(frozenset(each.arguments) for each in self._unread.pop(tool_name, ()))
        names = frozenset(parameters)
        return [names - each for each in sorted(signatures, key=sorted) if each < names]

    def list_similar(self, call: Admit, *, only_secrets_differ: bool) -> list[str]:
        """Return the steps that this scope has not repeated, and that have a call's tool and resources."""
        contract = call.contract
        if not is_work(contract, call.touches):
            return []
        writes = self._by_item.get((contract.tool_name, frozenset(call.touches)), [])
        if only_secrets_differ:
            work = digest_work(contract, call.arguments)
            writes = [each for each in writes if each.work == work]
        others = (each.started for each in writes if each.started.call_digest != call.call_digest)
        return [each.step_id for each in others if each.step_id not in self.met]

    def has_only_new_credentials(self, call: Admit, step_id: str) -> bool:
        """Return whether each secret in which a call differs from a step is named like a credential."""
        writes = self._by_item[call.contract.tool_name, frozenset(call.touches)]
        earlier = next(each.arguments for each in writes if each.started.step_id == step_id)
        now = decoded_form(dict(call.arguments))
        return all(_CREDENTIAL.fullmatch(name.lower()) for name in now if now[name] != earlier.get(name))
