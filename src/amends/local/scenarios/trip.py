"""The `trip` scenario: a protected LangGraph agent fails to book a car, and its other bookings are cancelled."""

from __future__ import annotations

import importlib.util

from amends.common.extras import install_command
from amends.local.errors import ServerUnavailable
from amends.local.scenarios.orchestrator import ScenarioResult
from amends.local.scenarios.run import own_topics, running_components
from amends.local.scenarios.services import booking_service
from amends.local.scenarios.timeline import Timeline
from amends.local.servers.provision import Servers
from amends.local.servers.readiness import wait_for
from amends.local.story.audit import ServiceEffect, audit_effects, read_history_effects
from amends.local.story.bookings import URL_VARIABLE
from amends.local.story.trip_contracts import LANE

NAME = "trip"
TITLE = (
    "A LangGraph agent with plain tools books a flight and a hotel, but no car is left. The model only\n"
    "apologises. Because the agent is wrapped in `protect`, the flight and the hotel are cancelled."
)
CONTRACTS = "amends.local.story.trip_contracts"
DEADLINE_MS = 120_000
NO_TELEMETRY = dict.fromkeys(
    ("LANGSMITH_TRACING", "LANGSMITH_TRACING_V2", "LANGCHAIN_TRACING", "LANGCHAIN_TRACING_V2"), "false"
)


def require_langchain() -> None:
    """Raise ServerUnavailable, naming the extra to install, if LangChain is missing."""
    if not all(importlib.util.find_spec(name) for name in ("langchain", "langgraph")):
        raise ServerUnavailable(f"the scenario {NAME} needs the `langchain` extra: {install_command('langchain')}")


def run_trip(servers: Servers, timeline: Timeline) -> ScenarioResult:
    """Run the scenario on these servers, under a unique topic prefix. Leaves no processes or files behind."""
    with own_topics(servers, timeline, (LANE,)) as run, booking_service(run.folder) as url:
        trip = f"trip-{run.id}"
        parts = run.make_processes({**NO_TELEMETRY, URL_VARIABLE: url})
        with running_components(run.settings, parts, timeline, CONTRACTS) as (processes, listener):
            agent = parts.python(
                "agent", "amends.local.story.trip_agent", trip, on_line=lambda line: timeline.say("agent", line)
            )
            timeline.say("demo", f"started the agent (pid {agent.pid})")

            def is_over() -> bool:
                processes.require_running(listener)
                code = agent.child.exit_code
                return code is not None and (code != 0 or listener.ask(lambda narrator: narrator.settled(trip)))

            problems = []
            if not wait_for(is_over, deadline_ms=DEADLINE_MS):
                problems.append(f"not finished after {DEADLINE_MS // 1000} s")
            elif agent.child.exit_code:
                problems.append(f"the agent exited with code {agent.child.exit_code}:\n{agent.log_tail()}")
        narrator = listener.ask(lambda narrator: narrator)
        problems += [f"unexpected incident: {incident.summary}" for incident in narrator.open_incidents(trip)]
        after = read_history_effects(url)
        return ScenarioResult([*problems, *audit_trip(trip, after)], after=after, narrator=narrator)


def audit_trip(trip: str, effects: list[ServiceEffect]) -> list[str]:
    """Return what is wrong, unless exactly one flight and one hotel were booked and each was cancelled once."""
    return audit_effects(effects, {trip: {"flight": "undone", "hotel": "undone"}})
