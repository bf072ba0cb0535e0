"""Fits the contract `postgres.transaction` to a transaction's size and to its database. No I/O."""

from __future__ import annotations

from dataclasses import replace

from amends.schemas.contract import Contract

_ROWS_PER_LEASE = 50_000


def count_leases(rows: int) -> int:
    """Return how many leases an undo needs. Powers of two give few distinct contracts, each of which is stored."""
    return 1 << (rows // _ROWS_PER_LEASE).bit_length()


def fit_contract(contract: Contract, leases: int, keep_ms: int) -> Contract:
    """Return the contract with a longer undo lease, and with an undo window that ends before the log is pruned."""
    if (undo := contract.undo) is None:
        return contract
    undo = replace(undo, lease_ms=undo.lease_ms * leases, window_ms=min(undo.window_ms or keep_ms, keep_ms))
    return replace(contract, undo=undo)
