"""The demo's scenarios: the HTTP calls that faults can target, each scenario's faults, and the expected results."""

from __future__ import annotations

import random
from collections.abc import Mapping
from enum import StrEnum

from amends.local.story.audit import ExpectedState, Kind
from amends.schemas._record import Record


class RemoteCall(Record):
    """An HTTP call to an example service that a fault can target, and the effect that it creates or undoes."""

    service: str
    name: str
    kind: Kind
    undoes: bool = False

    def describe_hang(self, fault: str) -> str:
        """Describe what has happened when this call hangs with the given fault."""
        act = f"the {self.kind} is {'reversed' if self.undoes else 'created'}"
        if fault == "hang_after_effect":
            return f"{act}, but the response is held back"
        return f"the call hangs before {act}"


FORWARD = (
    RemoteCall("payments", "POST /v1/payment_intents", "charge"),
    RemoteCall("warehouse", "POST /reservations", "reservation"),
    RemoteCall("shipping", "POST /labels", "label"),
    RemoteCall("warehouse", "POST /orders", "order"),
)
"""The agent's calls, in the order in which it makes them."""

BACKWARD = (
    RemoteCall("payments", "POST /v1/refunds", "charge", undoes=True),
    RemoteCall("warehouse", "POST /reservations/{}/release", "reservation", undoes=True),
    RemoteCall("shipping", "POST /labels/{}/void", "label", undoes=True),
    RemoteCall("warehouse", "DELETE /orders/{}", "order", undoes=True),
)

BY_NAME: Mapping[str, RemoteCall] = {call.name: call for call in (*FORWARD, *BACKWARD)}
SERVICES = ("payments", "warehouse", "shipping")
SEQUENCE: tuple[Kind, ...] = tuple(call.kind for call in FORWARD)


class AgentExit(StrEnum):
    """How an agent ended."""

    DONE = "done"
    FAILED = "failed"
    KILLED = "killed"
    GAVE_UP = "gave up"
    """The ledger did not answer in time, as on a busy machine. This can happen at any call, or before the first."""


class AgentOutcome(Record):
    """How an agent ended and, if it was killed during a call, the call and the fault that held it."""

    ended: AgentExit
    call: RemoteCall | None = None
    fault: str = ""


class ArmedFault(Record):
    """A fault to arm before the scenario starts (see `story/faults.py`). `service` is one of `SERVICES`."""

    service: str
    call: str
    fault: str
    times: int = 1


class DemoScenario(Record):
    """One demo scenario. Any process whose call hangs is killed.

    Attributes:
        left: The effects that remain although their order failed. Each has an incident.
        processor_kills_ms: When to kill and replace the processor, measured from the agents' start.
        restarts: Whether a killed compensator is replaced.
    """

    name: str
    title: str
    orders: int = 1
    faults: tuple[ArmedFault, ...] = ()
    mail: bool = False
    left: tuple[Kind, ...] = ()
    dead_letters_min: int = 0
    incidents_min: int = 0
    processor_kills_ms: tuple[int, ...] = ()
    restarts: bool = False
    deadline_ms: int = 90_000

    def expected(self, fate: AgentOutcome) -> Mapping[Kind, ExpectedState]:
        """Return the expected final state of each effect of an order whose agent ended with `fate`."""
        if fate.ended is AgentExit.DONE:
            done: tuple[Kind, ...] = (*SEQUENCE, *(("mail",) if self.mail else ()))
            return dict.fromkeys(done, "standing")
        if fate.ended is AgentExit.GAVE_UP:
            return {**dict.fromkeys(SEQUENCE, "undone or never done"), **dict.fromkeys(self.left, "standing")}
        last: Kind = "order" if fate.call is None else fate.call.kind
        made: dict[Kind, ExpectedState] = dict.fromkeys(SEQUENCE[: SEQUENCE.index(last)], "undone")
        if fate.call is not None:
            # A call that hung before its effect may be re-sent with its idempotency key, and then undone.
            made[last] = "undone" if fate.fault == "hang_after_effect" else "undone or never done"
        return {**made, **dict.fromkeys(self.left, "standing")}


AGENT_DIES = ArmedFault("shipping", "POST /labels", "hang_after_effect")
COMPENSATOR_DIES = ArmedFault("payments", "POST /v1/refunds", "hang_after_effect")
LEDGER_REFUSES = ArmedFault("warehouse", "POST /orders", "refuse")

DEMO_SCENARIOS: Mapping[str, DemoScenario] = {
    scenario.name: scenario
    for scenario in (
        DemoScenario(
            "killed",
            "The agent is killed while buying a shipping label, after the carrier has created it.\n"
            "Then one of two compensators is killed in the middle of the refund.",
            faults=(AGENT_DIES, COMPENSATOR_DIES),
        ),
        DemoScenario("clean", "Nothing goes wrong, and nothing is undone."),
        DemoScenario(
            "failed-call",
            "The fourth call is rejected, so the agent fails and the first three calls are undone.",
            faults=(LEDGER_REFUSES,),
        ),
        DemoScenario(
            "remote-down",
            "The fourth call is rejected, and the carrier is down when the label must be voided. That undo runs out\n"
            "of attempts, which produces a dead letter and an incident. The other calls are undone.",
            faults=(LEDGER_REFUSES, ArmedFault("shipping", "POST /labels/{}/void", "down", 1_000)),
            left=("label",),
            dead_letters_min=1,
            incidents_min=1,
        ),
        DemoScenario(
            "irreversible",
            "An email is sent before the last call is rejected. It cannot be undone, so an incident is opened.",
            faults=(LEDGER_REFUSES,),
            mail=True,
            left=("mail",),
            incidents_min=1,
        ),
        DemoScenario(
            "twenty",
            "Twenty orders run at once. Some succeed and some fail; five agents and one compensator are killed.",
            orders=20,
            faults=(
                ArmedFault("shipping", "POST /labels", "hang_after_effect", 5),
                ArmedFault("warehouse", "POST /orders", "refuse", 5),
                COMPENSATOR_DIES,
            ),
            deadline_ms=150_000,
        ),
    )
}


def random_kill_scenario(seed: int) -> DemoScenario:
    """Generate a random scenario that kills agents during calls, compensators during undos, or the processor.

    The same seed gives the same faults, but the timing of the processes still varies between runs.
    """
    chance = random.Random(seed)  # noqa: S311 - not a secret
    orders = chance.randint(1, 4)
    forward = chance.sample(FORWARD, chance.randint(1, 2))
    backward = chance.sample(BACKWARD, chance.randint(0, 2))
    faults = [ArmedFault(call.service, call.name, _hang(chance), 1) for call in (*forward, *backward)]
    if chance.random() < 0.5 and all(call.kind != "order" for call in forward):
        faults.append(ArmedFault(LEDGER_REFUSES.service, LEDGER_REFUSES.call, LEDGER_REFUSES.fault, orders))
    kills = (chance.randint(0, 15_000),) if chance.random() < 0.4 else ()
    summary = ", ".join(f"{fault.fault} {fault.call}" for fault in faults)
    return DemoScenario(
        f"seed {seed}",
        f"{orders} order(s); {summary}; processor killed {len(kills)} time(s)",
        orders=orders,
        faults=tuple(faults),
        processor_kills_ms=kills,
        restarts=True,
        deadline_ms=150_000,
    )


def _hang(chance: random.Random) -> str:
    return chance.choice(("hang_before_effect", "hang_after_effect"))
