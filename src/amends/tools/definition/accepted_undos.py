"""Warn about an undo that the service may accept for later, if nothing can report its result."""

from __future__ import annotations

import inspect
import logging

from amends.schemas.contract import COMPARE, Contract
from amends.tools.definition.handlers import Handler

log = logging.getLogger(__name__)


def find_unconfirmed_undo(contract: Contract, handler: Handler | None) -> str | None:
    """Return the warning for a contract, or None. `handler` is its undo's function, if it has one."""
    undo = contract.undo
    if undo is None or not undo.answers_later or contract.verify is not None or contract.restores == COMPARE:
        return None
    if handler is not None and _asks_for_callback(handler):
        return None
    return (
        f"the undo of {contract.tool_name} can be accepted for later, but has no verify: unless a callback reports its "
        "result, it may stay pending until it needs an operator"
    )


def warn_of_unconfirmed_undo(contract: Contract, handler: Handler | None) -> None:
    if warning := find_unconfirmed_undo(contract, handler):
        log.warning("%s", warning)


def _asks_for_callback(handler: Handler) -> bool:
    code = getattr(inspect.unwrap(handler.shape.function), "__code__", None)
    return code is not None and not {"callback_url", "callback_token"}.isdisjoint(code.co_names)
