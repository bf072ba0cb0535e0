"""Reads the contract override file. `tools/overrides/from_data.py` defines its format."""

from __future__ import annotations

from pathlib import Path

from amends.tools.overrides.contract_file import read_contract_file


def read_overrides(path: Path) -> object:
    """Parse the override file. Raises ContractError."""
    return read_contract_file(path, "the override file", "AMENDS_PRODUCER__OVERLAY_FILE").value
