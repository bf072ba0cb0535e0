"""A tool whose service writes each effect and each undo into its books."""

from __future__ import annotations

import time

from amends.tools import compensable
from bench.overload.books import BOOKS, DONE, UNDONE
from bench.tools import LANE


def _note(what: str, workflow: str, seat: int) -> None:
    with open(BOOKS, "ab", buffering=0) as file:
        file.write(f"{what} {workflow} {seat} {time.monotonic()}\n".encode())


@compensable("overload.reserve")
async def reserve(workflow: str, seat: int) -> None:
    _note(DONE, workflow, seat)


@reserve.undo(arguments={"workflow": "input.workflow", "seat": "input.seat"}, lane=LANE)
async def release(workflow: str, seat: int) -> None:
    _note(UNDONE, workflow, seat)
