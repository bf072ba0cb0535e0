"""Fake external services that know nothing of amends and keep their own record of effects.

- `keyed` deduplicates calls and undos by idempotency key. It can be probed.
- `natural` deduplicates calls by key, and its undo removes the effect if there is one. It supports verify.
- `plain` takes no keys, so every call and undo has an effect. It supports probe and verify.
- `blind` takes no keys and cannot be queried.
- `final` is irreversible and cannot be queried.
- `record` is one readable value that is overwritten and restored. It treats calls and undos as `natural` does.

At random, a service responds slowly, too late, with an error or not at all. A request that has arrived is executed even
if its sender has died. Every effect happens within `LATEST_S` of its request.
"""

from __future__ import annotations

import asyncio
import json
import random
import time
from collections import Counter, defaultdict
from collections.abc import Mapping
from dataclasses import dataclass, field
from enum import StrEnum
from typing import Any

from tests.chaos.proxy import Loop

LATEST_S = 0.8
NATURAL = ("natural", "record")
"""The services whose undo is harmless if there is no effect."""
ANSWERS_LATE_S = 5.0  # later than every short lease


class Act(StrEnum):
    """The kinds of request that a service accepts."""

    DO = "do"
    UNDO = "undo"
    IS_DONE = "is done?"
    IS_UNDONE = "is undone?"


class Behaviour(StrEnum):
    """How a service treats one request."""

    WELL = "well"
    SLOW = "slow"
    LATE = "answers late"
    SILENT = "cuts the connection after the effect"
    GONE = "cuts the connection before the effect"
    ERROR = "answers that it did nothing"


BEHAVIOUR_WEIGHTS: Mapping[Behaviour, int] = {
    Behaviour.WELL: 86,
    Behaviour.SLOW: 4,
    Behaviour.LATE: 2,
    Behaviour.SILENT: 3,
    Behaviour.GONE: 3,
    Behaviour.ERROR: 2,
}
QUESTIONS = (Act.IS_DONE, Act.IS_UNDONE)


@dataclass(slots=True)
class Effect:
    """An effect created for a workflow."""

    identity: str
    kind: str
    key: str
    made_serial: int
    undone_serials: list[int] = field(default_factory=list[int])
    undo_keys: set[str] = field(default_factory=set[str])

    @property
    def remains(self) -> bool:
        return not self.undone_serials


@dataclass(frozen=True, slots=True)
class Entry:
    """One line of a service's record."""

    serial: int
    at_s: float
    workflow: str
    kind: str
    act: Act
    key: str
    behaviour: Behaviour
    what: str

    def __str__(self) -> str:
        behaviour = "" if self.behaviour is Behaviour.WELL else f" ({self.behaviour})"
        return (
            f"{self.serial:6} {self.at_s:8.2f} s  {self.act} {self.kind} key={self.key or '-'}: {self.what}{behaviour}"
        )


class ExternalServices:
    """All services, on one port. `effects` and `record` hold what they did, by workflow."""

    def __init__(self, seed: int, begun_s: float, loop: Loop) -> None:
        self.effects: dict[str, list[Effect]] = defaultdict(list)
        self.record: dict[str, list[Entry]] = defaultdict(list)
        self.asked = 0
        self.down = False
        self.slow = False
        self._seed = seed
        self._begun_s = begun_s
        self._serial = 0
        self._counts: Counter[tuple[str, str, Act]] = Counter()
        self._server = loop.serve(self._serve())
        self.port: int = self._server.sockets[0].getsockname()[1]

    async def _serve(self) -> asyncio.Server:
        return await asyncio.start_server(self._answer, "127.0.0.1", 0)

    async def _answer(self, reader: asyncio.StreamReader, writer: asyncio.StreamWriter) -> None:
        try:
            line = await reader.readline()
            if not line.endswith(b"\n") or self.down:
                writer.transport.abort()
                return
            answer = await self._treat(json.loads(line))
            if answer is None:
                writer.transport.abort()
                return
            writer.write(json.dumps(answer).encode() + b"\n")
            await writer.drain()
        except ConnectionError:
            pass  # the caller has gone, but its request was still executed
        finally:
            writer.close()

    async def _treat(self, request: dict[str, str]) -> dict[str, Any] | None:
        workflow, kind, act, key = request["workflow"], request["kind"], Act(request["act"]), request["key"]
        self.asked += 1
        self._counts[workflow, kind, act] += 1
        rng = random.Random(f"{self._seed} {workflow} {kind} {act} {self._counts[workflow, kind, act]}")
        behaviour = rng.choices(tuple(BEHAVIOUR_WEIGHTS), tuple(BEHAVIOUR_WEIGHTS.values()))[0]
        if self.slow and behaviour is Behaviour.WELL:
            behaviour = Behaviour.SLOW
        slow = behaviour is Behaviour.SLOW
        await asyncio.sleep(rng.uniform(LATEST_S / 2, LATEST_S) if slow else rng.uniform(0, 0.03))
        if behaviour is Behaviour.ERROR:
            self._note(workflow, kind, act, key, behaviour, "refused")
            return {"error": "unavailable"}
        if behaviour is Behaviour.GONE:
            self._note(workflow, kind, act, key, behaviour, "nothing")
            return None
        answer = self._carry_out(workflow, kind, act, key, behaviour)
        if behaviour is Behaviour.LATE:
            await asyncio.sleep(ANSWERS_LATE_S)
        return None if behaviour is Behaviour.SILENT else answer

    def _carry_out(self, workflow: str, kind: str, act: Act, key: str, behaviour: Behaviour) -> dict[str, Any]:
        known = [effect for effect in self.effects[workflow] if effect.kind == kind]
        match act:
            case Act.DO:
                return self._do(workflow, kind, key, behaviour, known)
            case Act.UNDO:
                return self._undo(workflow, kind, key, behaviour, known)
            case Act.IS_DONE:
                # A service without idempotency keys still stores the call's key as a customer reference.
                found = next((effect.identity for effect in known if effect.key == key), None)
                return {"effect": found}
            case Act.IS_UNDONE:
                return {"undone": all(not effect.remains for effect in known), "any": bool(known)}

    def _do(self, workflow: str, kind: str, key: str, behaviour: Behaviour, known: list[Effect]) -> dict[str, Any]:
        repeated = next((effect for effect in known if kind in ("keyed", *NATURAL) and effect.key == key), None)
        if repeated is not None:
            self._note(workflow, kind, Act.DO, key, behaviour, f"{repeated.identity} was made before")
            return {"effect": repeated.identity}
        serial = self._note(workflow, kind, Act.DO, key, behaviour, f"makes {kind}-{len(known)}")
        self.effects[workflow].append(Effect(f"{kind}-{len(known)}", kind, key, serial))
        return {"effect": f"{kind}-{len(known)}"}

    def _undo(self, workflow: str, kind: str, key: str, behaviour: Behaviour, known: list[Effect]) -> dict[str, Any]:
        in_effect = [effect for effect in known if effect.remains]
        if kind == "keyed" and any(key in effect.undo_keys for effect in known):
            self._note(workflow, kind, Act.UNDO, key, behaviour, "was undone with this key before")
            return {"undone": True}
        if not known or (kind in NATURAL and not in_effect):
            self._note(workflow, kind, Act.UNDO, key, behaviour, "nothing is there")
            return {"undone": False}
        effect = (in_effect or known)[-1]
        again = "" if in_effect else " AGAIN"
        effect.undone_serials.append(
            self._note(workflow, kind, Act.UNDO, key, behaviour, f"undoes {effect.identity}{again}")
        )
        effect.undo_keys.add(key)
        return {"undone": True}

    def _note(self, workflow: str, kind: str, act: Act, key: str, behaviour: Behaviour, what: str) -> int:
        self._serial += 1
        at_s = time.monotonic() - self._begun_s
        self.record[workflow].append(Entry(self._serial, at_s, workflow, kind, act, key, behaviour, what))
        return self._serial
