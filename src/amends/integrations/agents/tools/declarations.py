"""Reads from a contract the effect class and the name that the agent knows its tool by. No I/O."""

from __future__ import annotations

from amends.schemas.attributes.contracts import CALLED_AS, DECLARED
from amends.schemas.contract import Contract, Effect


def declared_effect(contract: Contract) -> Effect:
    """Return the effect class that a tool declares, even if it counts as unclassified for lack of an undo."""
    return Effect(contract.attributes[DECLARED]) if DECLARED in contract.attributes else contract.effect


def called_as(contract: Contract) -> str:
    """Return a tool's name in the run's call records."""
    return contract.attributes.get(CALLED_AS, contract.tool_name)
