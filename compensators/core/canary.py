"""The built-in tool with which `amends doctor` proves that a lane works. Neither it nor its undo has any effect."""

from __future__ import annotations

from collections.abc import Awaitable, Callable

from amends.tools import compensable

CANARY_TOOL = "amends.canary"


def build_canary(lane: str = "default") -> Callable[[str], Awaitable[None]]:
    """Declare the tool with its undo on `lane`. A compensator finds the handler by name, whatever the lane."""

    @compensable(CANARY_TOOL, idempotency="natural", settles_in="10ms")
    async def canary(nonce: str) -> None:
        """Do nothing."""

    # A coroutine needs no handler process. Its result is recorded in the ledger, where it proves that the handler ran.
    @canary.undo(arguments={"nonce": "input.nonce"}, lane=lane, idempotency="natural", commutes=True, settles_in="10ms")
    async def undo_canary(nonce: str) -> dict[str, str]:
        return {"nonce": nonce}

    return canary
