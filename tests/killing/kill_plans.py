"""Derives a run's plan from its seed, and defines the acceptable outcomes for its order. No I/O.

A strike is a fault that hits a process during a call: before the effect, after the effect with the response withheld,
or just after the response. The seed does not determine how concurrent runs interleave.
"""

from __future__ import annotations

import random
from collections.abc import Mapping
from dataclasses import dataclass
from enum import StrEnum
from typing import assert_never

from amends.local.scenarios.definitions import BACKWARD, FORWARD, SEQUENCE, RemoteCall
from amends.local.story.audit import ExpectedState, Kind

# Longer than an agent's lease (3 s), a call's or undo's lease (4 s), and a consumer's session (6 s). The target has
# already sent its request, but another undo in the same compensator may be between its clock check and its send.
# That undo's lease timer must kill the paused process, or a second refund would appear.
FROZEN_MS = 9_000
ANSWERED_WITHIN_MS = 30


class Moment(StrEnum):
    """The point in a call at which a fault hits."""

    BEFORE = "before the effect of"
    AFTER = "after the effect, before the answer of"
    ANSWERED = "just after the answer of"


class Act(StrEnum):
    """The kind of fault, and the process that it hits."""

    KILL_CALLER = "kill the caller"
    FREEZE_CALLER = "freeze the caller"
    KILL_PROCESSOR = "kill a processor"
    FREEZE_PROCESSOR = "freeze a processor"
    FLUSH_REGISTRY = "flush Redis"


@dataclass(frozen=True, slots=True)
class Strike:
    """A fault that fires once, at the order's first call with this name."""

    act: Act
    moment: Moment
    call: RemoteCall
    delay_ms: int = 0

    def __str__(self) -> str:
        return f"{self.act} {self.moment} {self.call.name}"


@dataclass(frozen=True, slots=True)
class Plan:
    """The plan of one run. If `refused` is set, the last call is refused and the agent fails."""

    seed: int
    strikes: tuple[Strike, ...]
    refused: bool = False

    def __str__(self) -> str:
        told = [*(["the last call is refused"] if self.refused else []), *map(str, self.strikes)]
        return "; ".join(told) or "nothing goes wrong"


def plan_of(seed: int) -> Plan:
    """Return the plan of a seed."""
    chance = random.Random(seed)
    ending = chance.choices(("killed", "frozen", "refused", "clean"), (60, 12, 20, 8))[0]
    last = chance.choice(FORWARD) if ending in ("killed", "frozen") else FORWARD[-1]
    strikes = []
    if ending in ("killed", "frozen"):
        act = Act.KILL_CALLER if ending == "killed" else Act.FREEZE_CALLER
        strikes.append(_strike(chance, act, last))
    reached = FORWARD[: FORWARD.index(last) + 1]
    if ending != "clean":
        undone = [call for call in BACKWARD if SEQUENCE.index(call.kind) < len(reached) - (ending == "refused")]
        for call in chance.sample(undone, min(len(undone), chance.choice((0, 0, 1, 1, 2)))):
            act = chance.choices((Act.KILL_CALLER, Act.FREEZE_CALLER), (4, 1))[0]
            strikes.append(_strike(chance, act, call))
        reached = (*reached, *undone)
    if chance.random() < 0.25:
        act = chance.choice((Act.KILL_PROCESSOR, Act.FREEZE_PROCESSOR))
        strikes.append(_strike(chance, act, chance.choice(reached)))
    if chance.random() < 0.2:
        strikes.append(_strike(chance, Act.FLUSH_REGISTRY, chance.choice(reached)))
    return Plan(seed, tuple(strikes), refused=ending == "refused")


def _strike(chance: random.Random, act: Act, call: RemoteCall) -> Strike:
    moment = chance.choice(tuple(Moment))
    return Strike(act, moment, call, chance.randint(0, ANSWERED_WITHIN_MS) if moment is Moment.ANSWERED else 0)


class AgentExit(StrEnum):
    """How the agent ended, according to its output and exit code."""

    SUCCEEDED = "succeeded"
    UNCERTAIN = "finished without the processor's confirmation"
    REFUSED = "refused at the last call"
    FAILED = "gave up"
    KILLED = "killed"


ALL_IN_EFFECT: Mapping[Kind, ExpectedState] = dict.fromkeys(SEQUENCE, "standing")
CLEARED: Mapping[Kind, ExpectedState] = dict.fromkeys(SEQUENCE, "undone or never done")


def allowed(plan: Plan, agent_exit: AgentExit) -> list[Mapping[Kind, ExpectedState]]:
    """Return the acceptable outcomes. The order must match one of them completely."""
    match agent_exit:
        case AgentExit.SUCCEEDED:
            return [ALL_IN_EFFECT]
        case AgentExit.UNCERTAIN:
            return [ALL_IN_EFFECT, CLEARED]
        case AgentExit.FAILED:  # it resumed after a rollback, or the ledger timed out
            return [CLEARED]
        case AgentExit.REFUSED:
            return [_undone(len(SEQUENCE) - 1)]
        case AgentExit.KILLED:
            return _after_a_kill(plan)
    assert_never(agent_exit)


def _after_a_kill(plan: Plan) -> list[Mapping[Kind, ExpectedState]]:
    at = next(strike for strike in plan.strikes if strike.act is Act.KILL_CALLER and not strike.call.undoes)
    index = SEQUENCE.index(at.call.kind)
    # A call that was cut before its effect may be made, and undone, when it is sent again with its key.
    undone = _undone(index if at.moment is Moment.BEFORE else index + 1)
    # Between the response and the kill, the agent may even finish its calls and report success.
    claimed = at.moment is Moment.ANSWERED
    return [undone, ALL_IN_EFFECT] if claimed else [undone]


def _undone(made: int) -> Mapping[Kind, ExpectedState]:
    """The first `made` were made and are undone; what comes later may not have been made."""
    return {kind: "undone" if index < made else "undone or never done" for index, kind in enumerate(SEQUENCE)}
