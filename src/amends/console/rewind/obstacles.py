"""Finds what would make a rewind's undos fail or wait if it started now."""

from __future__ import annotations

from collections.abc import Iterator

from amends.console.rewind.model import Fate, Rewind
from amends.console.store import Store
from amends.console.store.ledger_writer import read_check_reports
from amends.schemas.undo_checks import combine_reports, why_undos_fail


def list_obstacles(store: Store, rewind: Rewind, now_ms: int) -> Iterator[str]:
    """Yield a sentence for each failed credentials check, unserved lane and pause that concerns its tools."""
    tools = {each.tool for each in rewind.impact.tools if each.fate is Fate.TO_UNDO}
    lanes = sorted({lane for lane, tool in rewind.lanes if tool in tools})
    for lane in lanes:
        with store.database.reading() as db:
            checks = combine_reports(read_check_reports(db, lane), now_ms)
        if why := why_undos_fail(checks, [tool for tool in tools if (lane, tool) in rewind.lanes]):
            yield f"Undos are likely to fail, because {why.rstrip('.')}. Fix the credentials first."
        group = store.cluster.lanes.get(lane)
        if group is not None and group.members == 0:
            yield f"No compensator serves the lane {lane}, so its undos will wait."
    for pause in store.pauses():
        needed = lanes if pause.scope == "lane" else tools
        if pause.name in needed:
            yield f"{pause.by} has paused the {pause.scope} {pause.name}, so its undos will wait."
