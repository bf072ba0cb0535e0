"""One tool for each service in `external_services.py`, imported by agents and compensators.

Leases are short. A tool that relies on `verify` has a lease of more than twice the longest pause, because assumption A1
requires that no process pauses for more than half a lease.
"""

from __future__ import annotations

import asyncio
import json
import os
import socket
from typing import Any

from tests.chaos.external_services import LATEST_S, Act

from amends.tools import (
    KEY,
    Absent,
    NothingToUndo,
    Present,
    Step,
    StillThere,
    Undone,
    Unknown,
    compensable,
    irreversible,
    reversible,
)

PORT = "CHAOS_OUTSIDE"
LANES = ("chaos", "slow")
LEASE = "4s"
LONG_LEASE = "20s"
SETTLES = f"{int(LATEST_S * 2_500)}ms"  # the slowest request, plus a margin for a busy machine


class Unavailable(Exception):  # noqa: N818 - named after the condition
    """The service reports that it did nothing."""


class Refused(Exception):  # noqa: N818 - named after the condition
    """The service reports that it did nothing and that a retry will not help."""


async def ask(act: Act, workflow: str, kind: str, key: str = "") -> dict[str, Any]:
    """Send a request. Raises Unavailable if it had no effect, or OSError if its outcome is unknown."""
    reader, writer = await asyncio.open_connection("127.0.0.1", int(os.environ[PORT]))
    try:
        writer.write(_request(act, workflow, kind, key))
        return _answer(await reader.readline())
    finally:
        writer.close()


def ask_sync(act: Act, workflow: str, kind: str, key: str = "") -> dict[str, Any]:
    """Send a request like `ask`, but synchronously."""
    with socket.create_connection(("127.0.0.1", int(os.environ[PORT])), timeout=30) as connection:
        connection.sendall(_request(act, workflow, kind, key))
        with connection.makefile("rb") as lines:
            return _answer(lines.readline())


def _request(act: Act, workflow: str, kind: str, key: str) -> bytes:
    return json.dumps({"act": act, "workflow": workflow, "kind": kind, "key": key}).encode() + b"\n"


def _answer(line: bytes) -> dict[str, Any]:
    if not line.endswith(b"\n"):
        raise ConnectionResetError("the service has closed the connection")
    found: dict[str, Any] = json.loads(line)
    if "error" in found:
        raise Unavailable(found["error"])
    return found


WRITTEN = "written"
OF_WORKFLOW = {"workflow": "input.workflow"}


@compensable("chaos.keyed", refused_by=(Unavailable,), idempotency="key", lease=LEASE, settles_in=SETTLES)
async def keyed(workflow: str, built_on: str, *, key: str = KEY) -> str:
    return str((await ask(Act.DO, workflow, "keyed", key))["effect"])


@keyed.undo(
    arguments=OF_WORKFLOW, refused_by=(Unavailable,), idempotency="key", lease=LEASE, settles_in=SETTLES, attempts=30,
    backoff="200ms", backoff_cap="2s",
)  # fmt: skip
async def undo_keyed(workflow: str, *, key: str = KEY) -> None:
    await ask(Act.UNDO, workflow, "keyed", key)


@keyed.probe(settles_in=SETTLES, lease=LEASE, attempts=30, backoff="200ms", backoff_cap="2s")
async def was_keyed(step: Step) -> Present | Absent:
    return await _was_done(step, "keyed")


@compensable("chaos.natural", refused_by=(Unavailable,), idempotency="key", lease=LEASE, settles_in=SETTLES)
async def natural(workflow: str, built_on: str, *, key: str = KEY) -> str:
    return str((await ask(Act.DO, workflow, "natural", key))["effect"])


@natural.undo(
    arguments=OF_WORKFLOW, refused_by=(Unavailable,), idempotency="natural", lease=LEASE, settles_in=SETTLES,
    attempts=30, backoff="200ms", backoff_cap="2s", lane="slow",
)  # fmt: skip
async def undo_natural(workflow: str) -> NothingToUndo | Undone:
    answer = await ask(Act.UNDO, workflow, "natural")
    return Undone() if answer["undone"] else NothingToUndo(evidence="nothing is there")


@natural.verify
async def natural_is_undone(workflow: str) -> Undone | StillThere | Unknown:
    return await _is_undone(workflow, "natural")


@compensable("chaos.plain", refused_by=(Unavailable,), idempotency="neither", lease=LEASE)
async def plain(workflow: str, built_on: str, *, key: str = KEY) -> str:
    return str((await ask(Act.DO, workflow, "plain", key))["effect"])


@plain.undo(
    arguments=OF_WORKFLOW, refused_by=(Unavailable,), idempotency="neither", lease=LONG_LEASE, settles_in=SETTLES,
    attempts=30, backoff="200ms", backoff_cap="2s",
)  # fmt: skip
def undo_plain(workflow: str) -> None:
    ask_sync(Act.UNDO, workflow, "plain")


@plain.probe(settles_in=SETTLES, lease=LEASE, attempts=30, backoff="200ms", backoff_cap="2s")
async def was_plain(step: Step) -> Present | Absent:
    return await _was_done(step, "plain")


@plain.verify
async def plain_is_undone(workflow: str) -> Undone | StillThere | Unknown:
    return await _is_undone(workflow, "plain")


@reversible("chaos.record", refused_by=(Unavailable,), idempotency="key", lease=LEASE, settles_in=SETTLES)
async def record(workflow: str, built_on: str, value: str = WRITTEN, *, key: str = KEY) -> str:
    return str((await ask(Act.DO, workflow, "record", key))["effect"])


@record.capture(writes="input.value")
async def recorded(workflow: str) -> str:
    return "" if (await ask(Act.IS_UNDONE, workflow, "record"))["undone"] else WRITTEN


@record.restore(
    arguments=OF_WORKFLOW, refused_by=(Unavailable,), lease=LEASE, settles_in=SETTLES, attempts=30, backoff="200ms",
    backoff_cap="2s",
)  # fmt: skip
async def put_back(workflow: str) -> None:
    await ask(Act.UNDO, workflow, "record")


@compensable("chaos.blind", refused_by=(Unavailable,), idempotency="neither", lease=LEASE, settles_in=SETTLES)
async def blind(workflow: str, built_on: str) -> str:
    return str((await ask(Act.DO, workflow, "blind"))["effect"])


@blind.undo(
    arguments=OF_WORKFLOW, refused_by=(Unavailable,), idempotency="neither", lease=LEASE, settles_in=SETTLES,
    attempts=30, backoff="200ms", backoff_cap="2s",
)  # fmt: skip
def undo_blind(workflow: str) -> None:
    ask_sync(Act.UNDO, workflow, "blind")


@irreversible("chaos.final", refused_by=(Unavailable,), idempotency="neither", lease=LONG_LEASE, settles_in=SETTLES)
async def final(workflow: str) -> str:
    """Make an irreversible call. Its lease is long, because it first waits for a processor that may be busy."""
    return str((await ask(Act.DO, workflow, "final"))["effect"])


@compensable("chaos.last", refused_by=(Refused,), idempotency="key", lease=LEASE, settles_in=SETTLES)
async def last(workflow: str, refuses: bool, *, key: str = KEY) -> None:
    """Make an agent's last call, which has no effect and may be rejected permanently."""
    if refuses:
        raise Refused(workflow)


@last.undo(arguments=OF_WORKFLOW, idempotency="natural", lease=LEASE, commutes=True, attempts=30)
async def undo_last(workflow: str) -> None:
    """Do nothing, because the call has no effect."""


TOOLS = {"keyed": keyed, "natural": natural, "plain": plain, "blind": blind, "record": record}


async def _was_done(step: Step, kind: str) -> Present | Absent:
    effect = (await ask(Act.IS_DONE, step.input["workflow"], kind, step.key))["effect"]
    if effect is None:
        return Absent(evidence="the service knows no such reference")
    return Present(output=effect, evidence=f"it has the reference {step.key}")


async def _is_undone(workflow: str, kind: str) -> Undone | StillThere | Unknown:
    answer = await ask(Act.IS_UNDONE, workflow, kind)
    return Undone(evidence="no effect remains") if answer["undone"] else StillThere(evidence="the effect remains")
