"""The `rewind` scenario: a bad release succeeds at the wrong thing, and one rewind takes back exactly its workflows.

The result is judged by the payment service's records and by the tables. Importing this module needs the `postgres`
extra.
"""

from __future__ import annotations

import contextlib
import time
from collections import Counter
from collections.abc import Callable
from dataclasses import dataclass, field
from decimal import Decimal

from amends.common.clock import wall_ms
from amends.integrations.postgres.database import Database
from amends.integrations.postgres.installation import Options, build_install
from amends.integrations.postgres.settings import URL
from amends.local.errors import ServerUnavailable
from amends.local.scenarios import sql
from amends.local.scenarios.processes import ScenarioProcesses, require_alive, wait_for_agent, wait_while_running
from amends.local.scenarios.run import own_topics
from amends.local.scenarios.services import DemoServices, demo_services, payment_method
from amends.local.scenarios.timeline import Timeline
from amends.local.servers.provision import Servers
from amends.local.servers.readiness import answers
from amends.local.story.audit import ServiceEffect, audit_effects, count_refunds
from amends.local.story.billing import agent, tables, tools
from amends.local.story.billing.tables import BAD_RELEASE, CUSTOMERS, EACH, GOOD_RELEASE
from amends.local.story.remote import Refused, Unavailable, call
from amends.local.story.shop.tables import read_rows
from amends.local.supervision.components import ManagedProcess, ManagedProcesses
from amends.local.supervision.console import start_console

TITLE = (
    f"A billing agent renews {2 * EACH} subscriptions, and half of them go to its new release, {BAD_RELEASE}.\n"
    "That release charges customers who have cancelled. Every workflow succeeds, so nothing is rolled back."
)
LOOK_EVERY_S = 2.0
STALLED_AFTER_S = 240.0

_BAD = frozenset(each.workflow_id for each in CUSTOMERS if each.has_cancelled)


@dataclass(slots=True)
class Billing:
    """The external systems. `control` is a copy of the database with only the good release's writes."""

    services: DemoServices
    database: Database
    control: Database

    def summarize(self) -> dict[str, str]:
        """Return a few figures of the tables and of the payment service, by their labels."""
        undone = Counter(min(charge.undone, 2) for charge in self.services.world())
        charges = {"charges in effect": undone[0], "refunded once": undone[1], "refunded twice": undone[2]}
        return {**tables.summarize(self.database), **{label: str(count) for label, count in charges.items()}}

    def count_taken_back(self) -> tuple[int, int]:
        """Return the number of refunds, and that of the cancellations that are restored."""
        refunded = count_refunds(self.services.addresses.payments)
        return refunded, int(tables.summarize(self.database).get("cancelled customers", 0))

    def audit(self) -> list[str]:
        """Return what differs from a world in which only the good release ran."""
        found, expected = (read_rows(each, tables.TABLES) for each in (self.database, self.control))
        return audit_charges(self.services.world()) + sql.audit_rows(found, expected)


@dataclass(slots=True)
class SupervisedConsole:
    """The web console, which is started again if it is killed."""

    parts: ManagedProcesses
    port: int
    timeline: Timeline
    url: str = field(init=False)
    process: ManagedProcess = field(init=False)

    def start(self) -> None:
        self.process, self.url = start_console(self.parts, self.port)
        wait_while_running(lambda: answers(self.port), [self.process], "the console did not start")
        self.timeline.say("demo", f"started the console (pid {self.process.pid})")

    def restart_if_killed(self) -> None:
        if (self.process.child.exit_code or 0) < 0:
            self.timeline.say("demo", "the console was killed")
            self.start()
        require_alive([self.process])


def run_rewind(servers: Servers, timeline: Timeline, port: int, *, attended: bool) -> list[str]:
    """Run the scenario, print the report and return the problems found. If `attended`, the user does the rewind."""
    with (
        sql.open_databases(timeline) as (url, database, control),
        own_topics(servers, timeline, (tools.LANE, sql.LANE)) as run,
        demo_services() as services,
    ):
        billing = Billing(services, database, control)
        _create_tables(billing)
        parts = run.make_processes({**services.environment, URL: url})
        try:
            processes = ScenarioProcesses(parts)
            console = SupervisedConsole(parts, port, timeline)
            running = [
                processes.start_processor(),
                processes.start_compensator(tools.__name__, (tools.LANE,)),
                processes.start_compensator("postgres", (sql.LANE,)),
            ]
            console.start()
            processes.wait_until_ready()
            moments: sql.Moments = {"at the start": billing.summarize()}
            _run_agent(parts, [payment_method(services), url], running, timeline)
            moments["after the agent"] = billing.summarize()
            timeline.say("demo", f"the payment service is at {services.addresses.payments}, the database at {url}")
            if attended:
                with contextlib.suppress(KeyboardInterrupt):
                    _print_instructions(console.url, timeline)
                    _watch(billing, console, running)
            else:
                _rewind_through_api(billing, console, running)
        finally:
            parts.stop()
        moments["at the end"] = billing.summarize()
        is_unfinished = attended and min(billing.count_taken_back()) < EACH
        problems = audit_charges(services.world(), is_finished=False) if is_unfinished else billing.audit()
    sql.print_moments("Billing", moments, timeline)
    timeline.line("")
    for problem in problems:
        timeline.line(f"WRONG  {problem}")
    if is_unfinished:
        timeline.line(f"The demo was stopped before all workflows of {BAD_RELEASE} were rewound.")
    elif not problems:
        timeline.line(f"All is well: the {EACH} wrong charges are refunded once each, and the {EACH} others are kept.")
        timeline.line(f"Every row equals that of a copy of the database that only {GOOD_RELEASE} wrote to.")
    return problems


def audit_charges(charges: list[ServiceEffect], *, is_finished: bool = True) -> list[str]:
    """Return what is wrong with the charges. Until the rewind is finished, a wrong charge may still be in effect."""
    due = _BAD if is_finished else _BAD & {charge.order for charge in charges if not charge.is_in_effect}
    return audit_effects(
        charges,
        {each.workflow_id: {"charge": "undone" if each.workflow_id in due else "standing"} for each in CUSTOMERS},
    )


def _create_tables(billing: Billing) -> None:
    for each in (billing.database, billing.control):
        tables.create_tables(each)
    billing.database.execute(build_install(Options(counters=tables.COUNTERS)))
    for customer in CUSTOMERS:
        if not customer.has_cancelled:
            tables.record_renewal(billing.control, customer)


def _run_agent(
    parts: ManagedProcesses, arguments: list[str], running: list[ManagedProcess], timeline: Timeline
) -> None:
    process = parts.python("agent", agent.__name__, *arguments)
    timeline.say("agent", f"renews {2 * EACH} subscriptions: each is a charge and a transaction on three tables")
    wait_for_agent(process, running)
    timeline.say("agent", f"{GOOD_RELEASE} charged {EACH} customers whose renewal was due")
    timeline.say("agent", f"{BAD_RELEASE} charged {EACH} customers who had cancelled, and made them active again")


def _print_instructions(url: str, timeline: Timeline) -> None:
    timeline.heading(f"""Now take back what {BAD_RELEASE} did, and nothing else:

  1. Open {url}/rewinds/new
  2. Enter the release {BAD_RELEASE}, choose "Last hour" and press "Preview". Nothing is undone yet.
  3. Check the amounts and the rows. {GOOD_RELEASE} added to the same revenue, and its writes stay.
  4. Give a reason and press "Try 5 first".
  5. Press "Continue to the end". You can pause it, or kill the console: the demo starts it again.

The lines below come from the payment service and the database, not from amends. Press Ctrl-C to stop.
""")


def _rewind_through_api(billing: Billing, console: SupervisedConsole, running: list[ManagedProcess]) -> None:
    """Do what the instructions ask the user to do, and wait until the rewind has nothing more to do."""
    say = console.timeline.say
    api = f"{console.url}/api/v1/rewinds"
    selection = {"release": BAD_RELEASE, "since_ms": wall_ms() - 3_600_000}
    try:
        rewind = call("POST", api, {"selection": selection}, timeout_s=120)["data"]
        to_undo = rewind["impact"]["to_undo"]
        amounts = ", ".join(f"{Decimal(amount):,.2f} {currency}" for currency, amount in to_undo["amounts"].items())
        say("operator", f"previews {BAD_RELEASE}: {rewind['count']} workflows, {to_undo['calls']} calls, {amounts}")
        reason = "it charged customers who had cancelled"
        call("POST", f"{api}/{rewind['id']}/start", {"version": rewind["version"], "reason": reason})
        say("operator", f"starts the rewind: {console.url}/rewinds/{rewind['id']}")
        _watch(billing, console, running, until=lambda: call("GET", f"{api}/{rewind['id']}")["data"]["is_idle"])
    except (Refused, Unavailable) as error:
        raise ServerUnavailable(f"the console did not carry out the rewind: {error}") from error


def _watch(
    billing: Billing, console: SupervisedConsole, running: list[ManagedProcess], until: Callable[[], bool] | None = None
) -> None:
    """Report the external systems' counts as they change. Without `until`, go on until interrupted."""
    reported = (0, 0)
    changed_s = time.monotonic()
    is_over = False
    while not is_over:
        time.sleep(LOOK_EVERY_S)
        require_alive(running)
        console.restart_if_killed()
        is_over = until is not None and (until() or time.monotonic() > changed_s + STALLED_AFTER_S)
        if (counts := billing.count_taken_back()) != reported:
            reported = counts
            changed_s = time.monotonic()
            message = f"charges refunded: {counts[0]:3}   cancellations restored: {counts[1]:3} of {EACH}"
            console.timeline.say("service", message)
            if until is None and counts == (EACH, EACH):
                console.timeline.heading("The console now shows the report. Press Ctrl-C to check every record.")
