"""`amends demo --console`: an outage leaves forty refunds stuck, and the user clears them in the web console."""

from __future__ import annotations

import contextlib
import time

from amends.local.scenarios.orchestrator import ScenarioResult
from amends.local.scenarios.processes import ScenarioProcesses, require_alive, wait_for_agent, wait_while_running
from amends.local.scenarios.run import RunSetup, own_topics
from amends.local.scenarios.services import DemoServices, demo_services, payment_method
from amends.local.scenarios.timeline import Timeline
from amends.local.scenarios.topic_listener import TopicListener
from amends.local.servers.provision import Servers
from amends.local.servers.readiness import answers
from amends.local.story import outage
from amends.local.story.audit import ServiceEffect, audit_effects
from amends.local.supervision.components import ManagedProcess, ManagedProcesses
from amends.local.supervision.console import start_console

TITLE = (
    f"{outage.STUCK} orders fail after their cards were charged, while the payment service rejects all refunds.\n"
    "The refunds run out of attempts and wait for an operator: you."
)
LOOK_EVERY_S = 1.0
# A circuit breaker would hold the refunds back and resume them by itself, leaving the operator nothing to do.
NO_BREAKER = {"AMENDS_PROCESSOR__BREAKER_FAILURES": "0"}


def run_outage(servers: Servers, timeline: Timeline, port: int) -> ScenarioResult:
    """Create the outage and keep the console running until Ctrl-C. Leaves no processes or files behind."""
    with own_topics(servers, timeline, (outage.LANE,)) as run, demo_services() as outside:
        parts = run.make_processes({**outside.environment, **NO_BREAKER})
        try:
            processes = ScenarioProcesses(parts)
            console, url = start_console(parts, port)
            running = [
                processes.start_processor(),
                processes.start_compensator(outage.__name__, (outage.LANE,)),
                console,
            ]
            processes.wait_until_ready()
            wait_while_running(lambda: answers(port), running, "the console did not start")
            _create_outage(run, outside, parts, running, timeline)
            with contextlib.suppress(KeyboardInterrupt):
                timeline.heading(f"Open {url} and retry the stuck refunds from the overview. Press Ctrl-C to stop.\n")
                _watch_refunds(outside, running, timeline)
        finally:
            parts.stop()
        charges = outside.world()
        return ScenarioResult(audit_outage(charges), after=charges)


def audit_outage(charges: list[ServiceEffect]) -> list[str]:
    """Return what is wrong. A refund that the user has not retried is still in an incident, so it is not wrong."""
    refunded = {charge.order for charge in charges if charge.undone}
    return audit_effects(
        charges,
        {
            order: {"charge": "undone" if fails and order in refunded else "standing"}
            for order, fails in outage.orders().items()
        },
    )


def _create_outage(
    run: RunSetup, outside: DemoServices, parts: ManagedProcesses, running: list[ManagedProcess], timeline: Timeline
) -> None:
    payments = outside.addresses.payments
    outside.set_fault(payments, "POST /v1/refunds", "down", 1_000_000)
    timeline.say("service", "the payment service answers every refund with 503")
    listener = TopicListener(run.settings, lambda line: None)
    listener.start()
    try:
        agent = parts.python("agent", outage.__name__, payment_method(outside))
        wait_for_agent(agent, running)
        timeline.say("agent", f"{outage.PAID} orders succeeded, and {outage.STUCK} failed after the charge")
        wait_while_running(
            lambda: listener.ask(lambda narrator: len(narrator.dead_letters)) >= outage.STUCK,
            running,
            "the refunds did not run out of attempts",
        )
    finally:
        listener.stop()
    cents = sum(outage.cents_of(order) for order, fails in outage.orders().items() if fails)
    timeline.say("processor", f"gave up on {outage.STUCK} refunds, worth {cents / 100:,.2f} EUR")
    outside.clear_faults(payments)
    timeline.say("service", "the payment service works again")


def _watch_refunds(outside: DemoServices, running: list[ManagedProcess], timeline: Timeline) -> None:
    """Report the payment service's own count of refunds whenever it changes, until interrupted."""
    reported = (0, 0)
    while True:
        require_alive(running)
        charges = outside.world()
        once = sum(charge.undone == 1 for charge in charges)
        more = sum(charge.undone > 1 for charge in charges)
        if (once, more) != reported:
            reported = once, more
            timeline.say("service", f"{once} of {outage.STUCK} charges are refunded once, and {more} more than once")
        time.sleep(LOOK_EVERY_S)
