"""The `unclassified` option, which says what happens to a call that has no contract.

Agents' tools, engines' activities, intercepted requests and the MCP proxy all decide with this module.
"""

from __future__ import annotations

from enum import StrEnum

from amends.tools.errors import Rejected


class Unclassified(StrEnum):
    """What to do with a call that has no contract."""

    RECORD = "record"
    BLOCK = "block"
    ALLOW = "allow"

    @classmethod
    def parse(cls, value: object) -> Unclassified:
        """Return the policy that a user's option names. Raises ValueError."""
        if value not in list(cls):
            raise ValueError(f"unclassified must be one of 'record', 'block', 'allow', not {value!r}")
        return cls(str(value))

    def in_mode(self, *, is_enforced: bool) -> Unclassified:
        """Return the policy that applies. Only the mode `enforce` blocks; `observe` records such a call instead."""
        return Unclassified.RECORD if self is Unclassified.BLOCK and not is_enforced else self

    def admit(self, name: str, *, is_enforced: bool) -> bool:
        """Return whether to record the call `name`, which may go ahead. Raises Rejected if it may not."""
        policy = self.in_mode(is_enforced=is_enforced)
        if policy is Unclassified.BLOCK:
            raise Rejected(f"{name} was not called, because it has no contract and is blocked.", which="unclassified")
        return policy is Unclassified.RECORD
