"""`amends demo`: runs a failure scenario end to end and prints what happens."""

from __future__ import annotations

import importlib.util
import os
import signal
import sys
from collections import Counter
from collections.abc import Iterator
from contextlib import AbstractContextManager, contextmanager
from typing import Annotated

import typer

from amends.common.extras import install_command
from amends.kafka.access.default_broker import load_kafka_settings
from amends.local.errors import ServerUnavailable
from amends.local.scenarios import outage, trip
from amends.local.scenarios.definitions import DEMO_SCENARIOS, DemoScenario, random_kill_scenario
from amends.local.scenarios.orchestrator import ScenarioResult
from amends.local.scenarios.run import run_attached_scenario, run_scenario
from amends.local.scenarios.timeline import Timeline
from amends.local.servers.provision import Servers, servers
from amends.local.story.audit import ServiceEffect
from amends.local.supervision.console import console_port

app = typer.Typer(add_completion=False)

LISTED_MAX = 12
SQL = "sql"
REWIND = "rewind"
SCENARIO_NAMES = (*DEMO_SCENARIOS, trip.NAME, SQL, REWIND)
NAMES = ", ".join(SCENARIO_NAMES)
DEFAULT = "killed"

type Provider = AbstractContextManager[Servers]
"""Starts Kafka and Redis when it is entered."""


@app.callback(invoke_without_command=True)
def demo(
    scene: Annotated[str | None, typer.Option(help=f"The scenario to run: {NAMES}.", show_default=DEFAULT)] = None,
    seed: Annotated[
        int | None,
        typer.Option(help="Instead of a named scenario, kill processes at random points chosen from this seed."),
    ] = None,
    kafka: Annotated[str | None, typer.Option(help="Use the Kafka at HOST:PORT instead of starting one.")] = None,
    redis: Annotated[str | None, typer.Option(help="Use the Redis at this URL instead of starting one.")] = None,
    embedded: Annotated[
        bool, typer.Option("--embedded", help="Use the downloaded Java and Valkey even if others are installed.")
    ] = False,
    attach: Annotated[
        bool,
        typer.Option(
            "--attach",
            help="Use processors, compensators and services that are already running, on the configured Kafka. "
            "Set STORY_PAYMENTS_URL, STORY_WAREHOUSE_URL and STORY_SHIPPING_URL to the services' base URLs.",
        ),
    ] = False,
    console: Annotated[
        bool,
        typer.Option(
            "--console",
            help="Create an outage with 40 stuck refunds, and run the web console until Ctrl-C. "
            "With `--scene rewind`, leave the rewind to you even without a terminal.",
        ),
    ] = False,
    port: Annotated[
        int | None,
        typer.Option("--console-port", min=1, max=65_535, help="The console's port. Default: 8470, if it is free."),
    ] = None,
) -> None:
    """Watch amends undo the work of an agent killed mid-call.

    Run a scenario of the order-fulfilment example. `--scene trip` runs a protected LangGraph agent, and `--scene sql`
    an agent that damages a PostgreSQL database. In `--scene rewind`, you take back a bad release's 200 successful
    workflows in the web console; without a terminal, the demo does that itself.

    Exits with code 1 if an effect is left behind or duplicated, and 2 if the scenario cannot be run.
    """
    if scene is not None and seed is not None:
        raise typer.BadParameter("--seed generates its own scenario: give only one of --scene and --seed")
    if scene is not None and scene not in SCENARIO_NAMES:
        raise typer.BadParameter(f"unknown scenario {scene!r}: the scenarios are {NAMES}", param_hint="--scene")
    if console and (scene not in (None, REWIND) or seed is not None or attach):
        raise typer.BadParameter("--console runs its own scenario: leave out --scene, --seed and --attach")
    if port is not None and not console and scene != REWIND:
        raise typer.BadParameter("--console-port needs --console or --scene rewind")
    if attach and (redis is not None or embedded):
        raise typer.BadParameter("--attach starts no server and needs no Redis: leave out --redis and --embedded")
    if attach and scene in (trip.NAME, SQL, REWIND):
        raise typer.BadParameter(f"the scenario {scene} starts its own compensator and service: leave out --attach")
    # A shell starts background jobs with SIGINT ignored, which would leave the demo and its children running.
    signal.signal(signal.SIGINT, signal.default_int_handler)
    provider = servers(kafka=kafka, redis=redis, embedded=embedded)
    try:
        if scene == REWIND:
            attended = console or (os.isatty(0) and sys.stdout.isatty())
            problems = run_rewind(console_port(port), attended, provider)
        elif console:
            problems = run_console(console_port(port), provider)
        elif scene == trip.NAME:
            problems = run_trip(provider)
        elif scene == SQL:
            problems = run_sql(provider)
        else:
            chosen = DEMO_SCENARIOS[scene or DEFAULT] if seed is None else random_kill_scenario(seed)
            problems = run_attached(chosen, kafka=kafka) if attach else run(chosen, provider)
    except ServerUnavailable as missing:
        typer.echo(str(missing), err=True)
        raise typer.Exit(2) from missing
    if problems:
        raise typer.Exit(1)


@contextmanager
def _begin(provider: Provider, title: str, *, several: bool = False) -> Iterator[tuple[Servers, Timeline]]:
    """Print the title, and run the servers for the duration of a `with` block."""
    timeline = Timeline(several=several)
    timeline.line(f"{title}\n")
    with provider as both:
        timeline.say("demo", str(both))
        yield both, timeline


def run(scenario: DemoScenario, provider: Provider) -> list[str]:
    """Start the servers, run the scenario, print the report and return the problems found."""
    with _begin(provider, f"Scenario {scenario.name}. {scenario.title}", several=scenario.orders > 1) as (
        both,
        timeline,
    ):
        ending = run_scenario(scenario, both, timeline)
    print_report(ending, timeline)
    return ending.problems


def run_trip(provider: Provider) -> list[str]:
    """Start the servers, run the `trip` scenario, print the report and return the problems found."""
    trip.require_langchain()
    with _begin(provider, f"Scenario {trip.NAME}. {trip.TITLE}") as (both, timeline):
        ending = trip.run_trip(both, timeline)
    _print_outcome(ending, timeline)
    return ending.problems


def run_sql(provider: Provider) -> list[str]:
    """Start the servers, run the `sql` scenario, print the report and return the problems found."""
    _require_psycopg(SQL)
    from amends.local.scenarios import sql

    with _begin(provider, f"Scenario {SQL}. {sql.TITLE}") as (both, timeline):
        return sql.run_sql(both, timeline)


def run_rewind(port: int, attended: bool, provider: Provider) -> list[str]:
    """Start the servers, run the `rewind` scenario, print the report and return the problems found."""
    _require_psycopg(REWIND)
    from amends.local.scenarios import rewind

    signal.signal(signal.SIGTERM, signal.default_int_handler)
    with _begin(provider, f"Scenario {REWIND}. {rewind.TITLE}") as (both, timeline):
        return rewind.run_rewind(both, timeline, port, attended=attended)


def _require_psycopg(scenario: str) -> None:
    if importlib.util.find_spec("psycopg") is None:
        raise ServerUnavailable(f"the scenario {scenario} needs the `postgres` extra: {install_command('postgres')}")


def run_console(port: int, provider: Provider) -> list[str]:
    """Start the servers, create the outage, run the console until interrupted and return the problems found."""
    signal.signal(signal.SIGTERM, signal.default_int_handler)
    with _begin(provider, outage.TITLE) as (both, timeline):
        ending = outage.run_outage(both, timeline, port)
    _print_outcome(ending, timeline)
    return ending.problems


def run_attached(scenario: DemoScenario, *, kafka: str | None = None) -> list[str]:
    """Run the scenario against running components and return the problems found. Raises SettingsWrong."""
    timeline = Timeline(several=scenario.orders > 1)
    timeline.line(f"Scenario {scenario.name}. {scenario.title}\n")
    settings = load_kafka_settings(kafka)
    timeline.say("demo", f"Kafka at {settings.bootstrap_servers}, topics {settings.topic_prefix}.*")
    ending = run_attached_scenario(scenario, settings, timeline)
    print_report(ending, timeline)
    return ending.problems


def print_report(ending: ScenarioResult, timeline: Timeline) -> None:
    """Print the services' state before and after compensation, any incidents and dead letters, and the verdict."""
    timeline.heading("State of the external services when the agents ended:")
    _list(ending.before, timeline)
    _print_outcome(ending, timeline)


def _print_outcome(ending: ScenarioResult, timeline: Timeline) -> None:
    timeline.heading("Final state of the external services:")
    _list(ending.after, timeline)
    for incident in ending.narrator.incidents.values():
        timeline.heading(f"Incident, {incident.state.value.lower()}: {incident.summary}")
        timeline.line(f"  {incident.detail}".replace("\n", "\n  "))
    for letter in ending.narrator.dead_letters:
        timeline.heading(
            f"Dead letter: {letter.tool_name} of {letter.workflow_id}, abandoned after {letter.attempts_spent} attempts"
        )
        timeline.line(f"  {letter.text}".replace("\n", "\n  "))
    timeline.heading("")
    for problem in ending.problems:
        timeline.line(f"WRONG  {problem}")
    if not ending.problems:
        timeline.line("All is well: every effect is accounted for, and nothing was done or undone twice.")


def _list(things: list[ServiceEffect], timeline: Timeline) -> None:
    if len(things) <= LISTED_MAX:
        for thing in things:
            timeline.line(f"  {thing}")
        if not things:
            timeline.line("  nothing")
        return
    counts = Counter((thing.kind, min(thing.undone, 2)) for thing in things)
    for kind in dict.fromkeys(thing.kind for thing in things):
        in_effect, undone, twice = (counts[kind, times] for times in range(3))
        timeline.line(f"  {kind:12} {in_effect:3} in effect   {undone:3} undone   {twice:3} undone more than once")
