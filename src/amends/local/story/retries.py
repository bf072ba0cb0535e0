"""How the example agents repeat a transaction that amends rolled back because the ledger was slow."""

from __future__ import annotations

from collections.abc import Callable
from contextlib import suppress

from amends.tools.errors import LedgerUnavailable, LedgerUncertain

ATTEMPTS = 15


def commit_with_retries(transaction: Callable[..., object], *arguments: object) -> None:
    """Run a transaction until it commits. On a busy machine, the ledger can miss its limit of two seconds."""
    for _ in range(ATTEMPTS - 1):
        with suppress(LedgerUnavailable, LedgerUncertain):  # nothing was committed
            transaction(*arguments)
            return
    transaction(*arguments)
