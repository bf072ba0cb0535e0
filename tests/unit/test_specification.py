"""The real agent, processor and compensator decide as docs/internals/specification.py does.

The real code plays seeded cases once. Its decisions are compared with the specification, and then with each copy of the
specification that lacks one rule. Every such copy must disagree, which shows that the cases reach every rule.
"""

from __future__ import annotations

import ast
import subprocess
import sys
from collections.abc import Callable, Iterator
from contextlib import suppress
from dataclasses import replace
from itertools import product, takewhile
from pathlib import Path
from random import Random
from types import FunctionType
from typing import Any, NamedTuple
from uuid import uuid4

import pytest
from docs.internals import specification as spec
from tests.support.compensator_harness import LEASE_MS, CompensatorHarness, entry, run_of
from tests.support.flow_driver import CONFIG, RUNNING, FlowDriver, call
from tests.support.partition_ledger import Ledger, contract_of

from amends import producers
from amends.compensators.core import effects as compensator
from amends.compensators.core.execute_command import decide
from amends.integrations import RolledBack, answering
from amends.integrations.tool_loop import protect
from amends.processors.planning.compensation_plan import plan
from amends.producers.flows.tool_call import call_flow
from amends.producers.model import effects as agent
from amends.schemas.attributes.undos import REPORTED_DONE, UNAVAILABLE
from amends.schemas.commands import Command, Phase, ProbeCommand, ResendCommand, StatusRecord, UndoCommand
from amends.schemas.contract import Contract, Effect, Idempotency
from amends.schemas.facts import (
    Decision,
    Failure,
    Party,
    Resolution,
    StepEvent,
    StepStatus,
    Timeout,
    TimeoutKind,
    UndoEvent,
    UndoStatus,
    WorkflowEvent,
    WorkflowStatus,
)
from amends.schemas.rules import jobs
from amends.schemas.rules.data_flow import RULES
from amends.schemas.rules.retries import UNDO_ATTEMPTS
from amends.schemas.serialization.codec import decode
from amends.testing import AgentKilled, Sandbox
from amends.tools import KEY, Absent, AlreadyEnded, InUse, Present, Rejected, Step, StillThere, Undone, compensable
from amends.tools.errors import AmendsError, WorkflowTurned

SEEDS = range(300)
SOURCE = Path(spec.__file__).read_text()
LEASE_PARTS = (0.0, 0.499, 0.5)


class Case(NamedTuple):
    """What the real code did in a situation, and a function that puts the specification in the same one."""

    situation: object
    real: object
    specified: Callable[[], object]


def spell(name: str) -> str:
    return name.lower().replace("_", " ")


def translate(event: object) -> spec.Event:
    """Return a real event in the specification's terms."""
    match event:
        case WorkflowEvent():
            return spec.Event("workflow", spell(event.status))
        case StepEvent(status=StepStatus.STARTED, writer=Party.COMPENSATOR):
            return spec.Event("call", "re-sent", event.step_id)
        case StepEvent(contract=bytes(contract)):
            terms = translate_contract(contract)
            return spec.Event("call", spell(event.status), event.step_id, contract=terms, resources=event.touches)
        case StepEvent():
            return spec.Event("call", spell(event.status), event.step_id)
        case UndoEvent(status=UndoStatus.FAILED, retryable=False):
            return spec.Event("undo", "failed permanently", event.step_id, event.attempt)
        case UndoEvent():
            is_outage = UNAVAILABLE in event.attributes
            return spec.Event("undo", spell(event.status), event.step_id, event.attempt, is_outage=is_outage)
        case Resolution(step_id=str(step)):
            return spec.Event("operator" if event.writer is Party.PERSON else "probe", spell(event.decision), step)
        case Timeout(kind=TimeoutKind.HEARTBEAT):
            return spec.Event("workflow", "timed out")
        case Timeout(kind=TimeoutKind.STEP, step_id=str(step), attempt=str()):
            return spec.Event("call", "timed out", step)
        case Timeout(kind=TimeoutKind.UNDO, step_id=str(step), undo_attempt=int(attempt)):
            return spec.Event("undo", "timed out", step, attempt)
        case Timeout(kind=TimeoutKind.RECONCILIATION | TimeoutKind.STEP):  # the end of a delay, or an unserved lane
            return spec.Event("not modelled", "")
    raise AssertionError(f"the specification has no event for {event}")


def translate_contract(encoded: bytes) -> spec.Contract:
    contract = decode(encoded)
    assert isinstance(contract, Contract)
    undo = None
    if contract.undo is not None and contract.effect is not Effect.IRREVERSIBLE:
        undo = contract.undo.idempotency
    return spec.Contract(contract.call.idempotency, undo, contract.probe is not None, contract.verify is not None)


# --- the agent --------------------------------------------------------------------------------------------------------

TOOL_RESULTS: dict[str, agent.Result] = {
    "succeeded": agent.Returned({"id": "ch_1"}),
    "failed": agent.Raised(PermissionError("the contract declares this refusal")),
    "unknown": agent.Raised(TimeoutError()),
}


def play_agent(is_acknowledged: bool, has_seen_end: bool, lease_used: float, outcome: str) -> Case:
    driver = FlowDriver(
        writes=[agent.Acknowledged(8) if is_acknowledged else agent.Uncertain("no answer")],
        status=agent.StatusView(7, 1, Phase.TURNED) if has_seen_end else RUNNING,
        clock_ms=[0, int(lease_used * CONFIG.lease_ms)],
        body=TOOL_RESULTS[outcome],
    )
    with suppress(AmendsError):
        driver.drive(call_flow(call(), CONFIG))
    real = []
    for effect in driver.effects:
        if isinstance(effect, agent.WriteEvent | agent.QueueEvent):
            real.append(translate(effect.event).status)
        elif isinstance(effect, agent.Invoke):
            real.append("sent")

    def specified() -> object:
        process = spec.Process([], is_acknowledged, lease_used, has_seen_end)

        def tool() -> str:
            process.ledger.append(spec.Event("request", "sent"))  # shows its order among the writes
            return outcome

        spec.make_call(process, "s1", spec.Contract(), tool)
        return [event.status for event in process.ledger]

    return Case((is_acknowledged, has_seen_end, lease_used, outcome), real, specified)


# --- the processor ----------------------------------------------------------------------------------------------------

CALL_ENDS = [*[StepStatus.SUCCEEDED, StepStatus.UNKNOWN] * 3, StepStatus.FAILED, StepStatus.NOT_EXECUTED, None]
UNDO_ENDS = [UndoStatus.UNDONE, UndoStatus.FAILED, UndoStatus.UNKNOWN, UndoStatus.RELEASED, None]
RESOURCES = [(), ("a",), ("b",), ("c",), ("a", "b")]


def start_workflow(random: Random) -> Ledger:
    """Play an agent that makes a few calls. An end of None stands for a kill."""
    ledger = Ledger()
    ledger.start()
    for number in range(random.randint(1, 3)):
        step = f"s{number}"
        contract = contract_of(
            f"shop.{step}",  # The specification has one service, so no undo overtakes another during an outage.
            attempts_max=UNDO_ATTEMPTS,  # Only the default limit is extended for an outage.
            effect=random.choice([Effect.COMPENSABLE] * 6 + [Effect.IRREVERSIBLE]),
            call=random.choice(list(Idempotency)),
            undo=random.choice([*Idempotency, *Idempotency, None]),
            probe=random.random() < 0.5,
            verify=random.random() < 0.3,
        )
        if contract.undo is not None:
            contract = replace(contract, undo=replace(contract.undo, backoff_cap_ms=1_000))
        ledger.started(step, contract, touches=random.choice(RESOURCES), data_flow=RULES)
        if end := random.choice(CALL_ENDS):
            ledger.ended(step, end, data_flow=RULES)
    if report := random.choice([WorkflowStatus.FAILED, WorkflowStatus.SUCCEEDED, None]):
        ledger.report(report)
    return ledger


def answer_command(ledger: Ledger, command: Command, random: Random, *, is_broken: bool) -> None:
    match command:
        case ProbeCommand():
            answer = random.choice([Decision.PRESENT, Decision.ABSENT, Decision.UNKNOWN, Decision.UNKNOWN])
            ledger.resolve(command.step_id, answer, *command.attempts, probe_number=command.number, data_flow=RULES)
        case ResendCommand():
            attempt = f"c{len(ledger.entries)}"
            for status in (
                StepStatus.STARTED,
                random.choice([StepStatus.SUCCEEDED, StepStatus.UNKNOWN, StepStatus.FAILED]),
            ):
                ledger.ended(command.step_id, status, attempt=attempt, writer=Party.COMPENSATOR, data_flow=RULES)
        case UndoCommand(entries=[undo, *_]) if is_broken:  # the undo fails until it has no attempt left
            attributes = {UNAVAILABLE: "true"} if random.random() < 0.2 else {}
            ledger.undo(undo.step_id, UndoStatus.STARTED, attempt=undo.attempt)
            ledger.undo(undo.step_id, UndoStatus.FAILED, attempt=undo.attempt, retryable=True, attributes=attributes)
        case UndoCommand(entries=[undo, *_]):
            if undo.attempt and random.random() < 0.3:  # an old command is delivered again, or is answered late
                late = random.choice([UndoStatus.STARTED, UndoStatus.UNDONE])
                ledger.undo(undo.step_id, late, attempt=undo.attempt - 1)
                return
            ledger.undo(undo.step_id, UndoStatus.STARTED, attempt=undo.attempt)
            if end := random.choice(UNDO_ENDS):
                ledger.undo(undo.step_id, end, attempt=undo.attempt, retryable=random.random() < 0.8)


def observe_processor(ledger: Ledger, commands: list[Command], events: list[spec.Event]) -> Case:
    needs: dict[str, object] = {step.step_id: "operator" for step, _ in ledger.workflow.list_open_incidents() if step}
    for command in commands:
        if isinstance(command, UndoCommand):
            undo = command.entries[0]
            sent = [each for earlier in ledger.of(UndoCommand) for each in earlier.entries]
            has_one_key = all(each.key == undo.key for each in sent if each.step_id == undo.step_id)
            key = f"undo-{undo.step_id}" if has_one_key else "a new key"
            needs[undo.step_id] = spec.UndoCommand(
                undo.step_id, undo.attempt, key, undo.verify_first, command.as_of + 1
            )
        else:
            needs[command.step_id] = "probe" if isinstance(command, ProbeCommand) else "re-send"

    def specified() -> object:
        phase, wanted = spec.decide(events)
        return phase, {step: need for step, need in wanted.items() if need != "wait"}, spec.judge_retry(events)

    phase = "rolling back" if ledger.phase == Phase.TURNED else spell(ledger.phase)
    return Case(events, (phase, needs, observe_retry(ledger)), specified)


def observe_retry(ledger: Ledger) -> str:
    attempt = jobs.judge_attempt(ledger.of(StatusRecord)[-1])
    if attempt is jobs.Attempt.UNDONE:
        return "run"
    return "refused" if attempt in jobs.FINAL else "wait"


def play_processor(seed: int) -> Iterator[Case]:
    random = Random(seed)
    ledger = start_workflow(random)
    events: list[spec.Event] = []
    for _ in range(100):
        # The specification has no delays, so wait until no timeout has been written for longer than any of them.
        while True:
            events = events + [translate(decode(each.value)) for each in ledger.entries[len(events) :]]
            ledger.wait(7_000, step_ms=7_000)
            if len(events) == len(ledger.entries):
                break
        workflow = ledger.workflow
        workflow.probes.invalidate_all()  # or the plan would omit the probes that have been sent
        commands = plan(workflow, len(events) - 1, ledger.now_ms).commands
        yield observe_processor(ledger, commands, events)
        abandoned = [step for step, _ in workflow.list_open_incidents() if step and step.undo]
        has_open_lease = ledger.phase == Phase.RUNNING or workflow.live or workflow.undoing
        has_reported = any(each.subject == "workflow" and each.status in ("succeeded", "failed") for each in events)
        if workflow.is_rolled_back and not has_reported and random.random() < 0.1:  # the agent was only slow
            ledger.report(WorkflowStatus.SUCCEEDED)
        elif commands:
            answer_command(ledger, random.choice(commands), random, is_broken=seed % 20 == 0)
        elif has_open_lease:
            ledger.wait(70_000, step_ms=7_000)  # on an idle partition, a dead agent is detected after two leases
        elif abandoned:
            step = random.choice(abandoned)
            ledger.resolve(step.step_id, Decision.ACCEPT_LOSS, writer=Party.PERSON, version=step.undo.version)
        elif ledger.phase == Phase.SUCCEEDED:
            ledger.report(WorkflowStatus.ROLLBACK_REQUESTED, writer=Party.PERSON)
        else:
            return
    raise AssertionError(f"the workflow of seed {seed} does not end")


# --- the compensator --------------------------------------------------------------------------------------------------

ERROR = Failure("RuntimeError", "no")
UNDO_RESULTS: dict[str, compensator.CallAnswer] = {
    "undone": compensator.Succeeded(),
    "failed": compensator.Refused(ERROR, retryable=True),
    "failed permanently": compensator.Refused(ERROR, retryable=False),
    "unknown": compensator.Uncertain(ERROR),
}


def draw_event(random: Random) -> StepEvent | UndoEvent | Resolution | Timeout:
    """Return an event that lands while the command for attempt 1 of step s1 is on its way."""
    step = random.choice(["s1", "s1", "s2"])
    attempt = random.choice([0, 0, 1, 2])
    statuses = [UndoStatus.STARTED, *filter(None, UNDO_ENDS)]
    return random.choice(
        [
            *(UndoEvent("w", step, 0, attempt, status, "another") for status in statuses),
            Timeout("w", TimeoutKind.UNDO, 1, 0, 0, step_id=step, generation=0, undo_attempt=attempt),
            StepEvent("w", step, "p1", 0, random.choice([StepStatus.STARTED, StepStatus.SUCCEEDED]), step),
            Resolution("w", Decision.ACCEPT_LOSS, Party.PERSON, "operator", step),
            Resolution("w", Decision.PRESENT, Party.COMPENSATOR, "another", step),
        ]
    )


def play_compensator(seed: int) -> Case:
    random = Random(seed)
    between = [draw_event(random) for _ in range(random.randint(0, 3))]
    is_acknowledged = random.random() < 0.9
    lease_used = random.choice(LEASE_PARTS)
    verify_first = random.random() < 0.4
    was_undone = random.random() < 0.5
    outcome = random.choice(list(UNDO_RESULTS))

    def read_slowly(events: tuple[compensator.LedgerEntry, ...]) -> tuple[compensator.LedgerEntry, ...]:
        harness.now_ms += int(lease_used * LEASE_MS)
        return events

    # Its idempotency registry is empty, as after the loss of Redis, so only the ledger can stop the undo.
    harness = CompensatorHarness(
        before=between,
        calls=lambda step: UNDO_RESULTS[outcome],
        verifies=[compensator.IsUndone() if was_undone else compensator.IsStillThere(), compensator.IsUndone()],
        unwritten={} if is_acknowledged else {1: compensator.Unwritten(certain=False)},
        reads_back=read_slowly,
    )
    granted = entry("s1", attempt=1, verify="verify" if verify_first else None, verify_first=verify_first)
    harness.play(decide(replace(run_of(granted), whole=True), "me", "c1"))
    real = []
    for effect in harness.effects:
        if isinstance(effect, compensator.Write | compensator.Send):
            # The specification has no check after an undo, and so no record of the success that precedes one.
            real += [translate(event) for event in effect.events if REPORTED_DONE not in event.attributes]
        elif isinstance(effect, compensator.CallUndo):
            real.append(spec.Event("request", effect.entry.key))

    def specified() -> object:
        process = spec.Process([translate(event) for event in between], is_acknowledged, lease_used)

        def undo(key: str) -> str:
            process.ledger.append(spec.Event("request", key))
            return outcome

        spec.run_undo(process, spec.UndoCommand("s1", 1, granted.key, verify_first, 0), undo, lambda: was_undone)
        return process.ledger[len(between) :]

    return Case(f"seed {seed}", real, specified)


# --- jobs and chats ---------------------------------------------------------------------------------------------------

DURATIONS = {"retry_within": "1h", "undo_for": "7d"}
KINDS_OF_WORK = ["", "retry_within", "chat", "chat keep", "chat keep probe"]
CALLS_BY_END = {"success": ["charge", "ship"], "error": ["charge"], "kill": ["charge", "ship"]}
CHANGES_BY_UNDO: dict[str, set[str]] = {"undo": set(), "undo after a change": {"charge"}}


class Shop:
    """An application that runs one job or answers one message, and the books of its services."""

    def __init__(self, sandbox: Sandbox, options: set[str]) -> None:
        self.sandbox = sandbox
        self.books: list[str] = []
        self.changed: set[str] = set()
        self.has_probes = "probe" in options
        self.tools = {name: self.declare(name) for name in ("charge", "ship")}
        self.options: dict[str, Any] = {name: DURATIONS[name] for name in options & DURATIONS.keys()}
        self.thread = "thread" if "chat" in options else None
        if self.thread:
            self.options["chat"] = "keep" if "keep" in options else True

    def declare(self, name: str) -> Callable[..., str]:
        in_effect: dict[str, bool] = {}  # by key

        def act(key: str = KEY) -> str:
            if key not in in_effect:
                in_effect[key] = True
                self.books.append(name)
            return key

        act.__name__ = name
        tool = compensable(f"shop.{name}")(act)

        @tool.undo(arguments={"id": "output"}, idempotency="natural")
        def revert(id: str) -> None:
            in_effect[id] = False
            self.books.append(f"undo {name}")

        @tool.verify(guards=True)
        def check(id: str) -> InUse | StillThere | Undone:
            if name in self.changed:
                return InUse("a colleague relies on it")
            return StillThere() if in_effect[id] else Undone()

        def find(step: Step) -> Present | Absent:
            return Present(step.key, evidence=step.key) if step.key in in_effect else Absent()

        if self.has_probes:
            tool.probe(find)
        return tool

    def run(self, end: str) -> None:
        if not self.thread:
            with producers.workflow("work", **self.options):
                self.make_calls(end, lambda name: self.tools[name]())
            return
        with answering("work"), protect(list(self.tools.values()), **self.options).task(thread=self.thread) as task:
            self.make_calls(end, lambda name: task.call_tools([(name, {}, uuid4().hex)]))
            task.finish("Done.")

    def make_calls(self, end: str, make_call: Callable[[str], object]) -> None:
        is_replayed = self.has_probes and "ship" in self.books  # so there is no call in which to be killed
        if end == "kill" and not is_replayed:
            self.sandbox.kill_in("shop.ship")
        for name in CALLS_BY_END[end]:
            make_call(name)
        if end != "success":
            raise ConnectionResetError

    def play(self, event: str) -> str | None:
        self.changed = CHANGES_BY_UNDO.get(event, set())
        if event in CHANGES_BY_UNDO:
            receipt = producers.undo("work", thread=self.thread) if self.thread else producers.undo("work")
            return "refused" if receipt.refusal else "undone"
        if event == "hours":
            self.sandbox.advance("3h")
            return None
        try:
            self.run(event)
        except (AgentKilled, ConnectionResetError):
            self.sandbox.advance("5m")
        except (AlreadyEnded, Rejected, RolledBack):
            return "refused"
        return "ran"


def play_work(options: set[str], events: tuple[str, ...]) -> Case:
    with Sandbox() as sandbox:
        shop = Shop(sandbox, options)
        real = [(shop.play(event), list(shop.books)) for event in events]

    def play(work: spec.Work, event: str) -> str | None:
        if event in CHANGES_BY_UNDO:
            return spec.take_back(work, CHANGES_BY_UNDO[event])
        if event in CALLS_BY_END:
            return spec.deliver_work(work, CALLS_BY_END[event], event)
        spec.let_hours_pass(work)
        return None

    def specified() -> object:
        work = spec.Work(options)
        return [(play(work, event), list(work.books)) for event in events]

    return Case((options, events), real, specified)


def play_caught_error(options: set[str], effect: str) -> Case:
    @compensable("shop.pay")
    def pay() -> None:
        raise TimeoutError

    pay.undo(idempotency="natural", commutes=True)(lambda: None)
    if effect != "unknown":
        pay.probe(lambda key=KEY: Present(None, evidence=key) if effect == "present" else Absent())
    with Sandbox() as sandbox:
        run = producers.workflow("work", **{name: DURATIONS[name] for name in options})
        with suppress(WorkflowTurned), run, suppress(TimeoutError):
            pay()
        sandbox.advance("10m")
        state = {"Succeeded": "succeeded", "Turned": "undone", "Unconfirmed": "waiting"}[type(run.outcome).__name__]
        real = state, bool(sandbox.incidents())
    return Case((options, effect), real, lambda: spec.judge_caught_error(options, effect))


def play_all_work() -> Iterator[Case]:
    """Play each end of a try and each next event, under each set of options. A last try shows what is kept."""
    events = [*CALLS_BY_END, *CHANGES_BY_UNDO, "hours"]
    for kind, consent in product(KINDS_OF_WORK, ("", "undo_for")):
        options = set(f"{kind} {consent}".split())
        yield play_work(options, ("undo", "success", "undo", "hours", "success"))
        for first, second in product(CALLS_BY_END, events):
            yield play_work(options, (first, second, "success"))
    for options, effect in product((set(), {"retry_within"}), ("present", "absent", "unknown")):
        yield play_caught_error(options, effect)


# --- the comparison ---------------------------------------------------------------------------------------------------


@pytest.fixture(scope="module")
def cases() -> dict[str, list[Case]]:
    situations = product((True, False), (True, False), LEASE_PARTS, TOOL_RESULTS)
    return {
        "agent": [play_agent(*situation) for situation in situations],
        "compensator": [play_compensator(seed) for seed in SEEDS],
        "application": list(play_all_work()),
        "processor": [case for seed in SEEDS for case in play_processor(seed)],
    }


def list_removals() -> Iterator[object]:
    """For each `if` and `case` above the story, yield its function with that branch disabled."""
    functions = [node for node in ast.parse(SOURCE).body if isinstance(node, ast.FunctionDef)]
    for function in takewhile(lambda node: node.name != "tell_story", functions):
        for rule in [node for node in ast.walk(function) if isinstance(node, ast.If | ast.match_case)]:
            condition = "test" if isinstance(rule, ast.If) else "guard"
            text = ast.unparse(rule).splitlines()[0]
            original = getattr(rule, condition)
            setattr(rule, condition, ast.Constant(False))
            yield pytest.param(ast.unparse(function), id=f"{function.name}: {text}")
            setattr(rule, condition, original)


@pytest.mark.parametrize("party", ["agent", "processor", "compensator", "application"])
def test_the_real_code_decides_as_specified(party: str, cases: dict[str, list[Case]]) -> None:
    for case in cases[party]:
        assert case.real == case.specified(), case.situation


@pytest.mark.parametrize("source", list(list_removals()))
def test_the_comparison_fails_without_a_rule(
    source: str, cases: dict[str, list[Case]], monkeypatch: pytest.MonkeyPatch
) -> None:
    defined: dict[str, FunctionType] = {}
    exec(source, vars(spec), defined)
    with monkeypatch.context() as patch:
        patch.setattr(spec, *defined.popitem())
        differing = (case for of_party in cases.values() for case in of_party if case.real != case.specified())
        witness = next(differing, None)
    assert witness is not None, "no case depends on this rule"
    assert witness.real == witness.specified(), "the case also differs with the rule in place"


def test_the_story_needs_only_the_standard_library_and_ends_with_one_refund() -> None:
    story = subprocess.check_output([sys.executable, "-I", "-S", spec.__file__], text=True)
    assert story.endswith("processor: compensated; next: nothing\n\nRefund requests: 2. Refunds paid: 1.\n")
