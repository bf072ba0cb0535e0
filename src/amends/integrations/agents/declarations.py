"""Reads from a contract the effect class and the name that the agent knows its tool by. No I/O."""

from __future__ import annotations

from amends.schemas.contract import DECLARED, Contract, Effect

CALLED_AS = "called_as"
"""Attribute of a contract: the name by which the model and the options know a tool that the ledger names otherwise."""


def declared_effect(contract: Contract) -> Effect:
    """Return the effect class that a tool declares, even if it counts as unclassified for lack of an undo."""
    return Effect(contract.attributes[DECLARED]) if DECLARED in contract.attributes else contract.effect


MADE_BY = "made_by"
"""Attribute of a STARTED: the name of the tool whose code has made the call, a space, and a digest of its arguments."""


def called_as(contract: Contract) -> str:
    """Return a tool's name in the run's call records."""
    return contract.attributes.get(CALLED_AS, contract.tool_name)
