"""Services whose reads still show a call after its undo has succeeded, so that the undo could be sent twice."""

from __future__ import annotations

from collections.abc import Callable
from dataclasses import replace
from random import Random

from tests.simulation.external_services import NATURAL, NEITHER, Kind, Tool
from tests.simulation.scripts import Script

CHECK_LAGS_MS = (2_500, 6_000, 60_000)
"""Each exceeds the declared `settle_ms`, and the last outlasts all attempts."""

NOT_BESIDE_NEW_IDS = ("covering", "agent undos")
"""No read shows that something other than its undo has re-created a record."""

_DELETION = Kind(NATURAL, NEITHER, from_input=True, probe=True, recreates=True)


def with_lagging_checks(script: Script, rng: Random) -> Script:
    """Let each `verify` lag behind an undo that has reported success."""
    return _with_kinds(script, lambda kind: replace(kind, check_lag_ms=rng.choice(CHECK_LAGS_MS)))


def with_new_ids(script: Script, rng: Random) -> Script:
    """Turn some calls into deletions whose restore gives the record a new id."""

    def change(kind: Kind) -> Kind:
        is_plain = not (kind.irreversible or kind.compares)
        return replace(_DELETION, lane=kind.lane) if is_plain and rng.random() < 0.4 else kind

    return _with_kinds(script, change)


def _with_kinds(script: Script, change: Callable[[Kind], Kind]) -> Script:
    tools = tuple(
        Tool(tool.name.removeprefix(f"{tool.kind.lane}."), change(tool.kind), tool.account, tool.extras)
        for tool in script.tools
    )
    children = tuple(replace(child, script=_with_kinds(child.script, change)) for child in script.children)
    return replace(script, tools=tools, children=children)
