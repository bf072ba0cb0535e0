"""Runs a program with or without amends, and records what each call changed in the services."""

import contextlib
import contextvars
from dataclasses import dataclass, field

from tests.differential.programs import KILL_AFTER, KILL_BEFORE, PROGRAM, SDK, Action, parse_lines
from tests.differential.vendors.base import LOSE_REQUEST, LOSE_RESPONSE
from tests.differential.vendors.catalog import FAMILIES
from tests.differential.world import SETUP, Draw, NoSuchObjectError

from amends.integrations import intercept
from amends.producers import workflow
from amends.schemas.facts import StepEvent
from amends.testing import AgentKilled, Sandbox
from amends.tools.calling.exemption import exempt

AGENT, OTHER, UNDO = "agent", "other", "undo"
WORKFLOW = "order-7"


class PlannedError(Exception):
    """Fails a workflow at the end of its block."""


@dataclass(eq=False)
class Call:
    """One line that ran, or one round of undos.

    Attributes:
        position: The action's index in the program, and the line's in the action.
        steps: The steps that the ledger has for the call, as ids with their contracts' names.
        writes: How many of its write requests reached the service.
    """

    actor: str
    before: dict
    after: dict = field(default_factory=dict)
    position: tuple = ()
    action: Action | None = None
    source: str = ""
    contract: str = ""
    fault: str | None = None
    error: BaseException | None = None
    named: set = field(default_factory=set)
    built_on: set = field(default_factory=set)
    containers: set = field(default_factory=set)
    steps: dict = field(default_factory=dict)
    before_images: bytes = b""
    writes: int = 0

    @property
    def changes(self):
        """The old and the new value of each fact that the call changed."""
        return compare(self.before, self.after)


def compare(first, second):
    """Return both values of each fact that differs between two states. A missing sum is 0."""
    found = {}
    for label in sorted(first.keys() | second.keys()):
        old, new = first.get(label, {}), second.get(label, {})
        for name in sorted(old.keys() | new.keys()):
            missing = 0 if name.startswith("+") else None
            if old.get(name, missing) != new.get(name, missing):
                found[label, name] = old.get(name, missing), new.get(name, missing)
    return found


class Run:
    """One execution of a program.

    Attributes:
        ending: The exception with which the workflow's block ended, if any.
        exit_error: The exception that amends raised after a block that had ended normally.
    """

    def __init__(self, world, program):
        self.program, self.calls, self.incidents, self.status = program, [], [], None
        self.ending = self.exit_error = self._sandbox = None
        self._world, self._prevented = world, {}
        world.reset(program.families)
        self.state = world.read(SETUP)
        for family in map(FAMILIES.get, program.families):
            clients = world.create_clients()
            for line in parse_lines(family, family.setup):
                exec(Draw(Action((line,), 0), world, self.state).fill(line), clients)
                self.state = world.read(SETUP)
        self.initial, self.vendors = self.state, world.vendors
        numbered = iter(enumerate(program.actions))
        self._before, self._body, self._after = (
            [next(numbered) for _ in part] for part in (program.before, program.body, program.after)
        )

    def without_amends(self, prevented):
        """Run the program. `prevented` says how often to make each call whose duplicate amends prevented."""
        self._prevented = prevented
        self._act_all(self._before)
        try:
            self._act_all(self._body)
        except Exception as error:
            self.ending = error
        self._act_all(self._after)
        return self

    def with_amends(self):
        """Run the program in a sandbox, until nothing is left to do without an operator."""
        served = {name: each for name, each in self.vendors.items() if each.host}
        connections = {name: {"url": each.front.url, "token": each.token} for name, each in served.items()}
        hosts, contracts = {each.host: each.front.url for each in served.values()}, list(self.vendors)
        with (
            Sandbox(contracts=contracts, connections=connections) as self._sandbox,
            intercept(contracts=contracts, hosts=hosts, unclassified="block"),
        ):
            self._act_all(self._before)
            with contextlib.ExitStack() as holding:
                run_round = self._run_workflow(holding)
                for numbered in self._after:
                    self._act(*numbered)
                    self._observe_undos(run_round)
                self._observe_undos(holding.close)
            self._observe_undos(self._sandbox.settle)
            self._observe_undos(lambda: self._sandbox.advance("1h"))  # so that the probes of handled errors run
            self.incidents, self.status = self._sandbox.incidents(WORKFLOW), self._sandbox.status(WORKFLOW)
        return self

    def _run_workflow(self, holding):
        """Run the workflow, and return a function that lets its rollback go one round further."""
        run_round = self._sandbox.settle
        try:
            with workflow(WORKFLOW):
                try:
                    self._act_all(self._body)
                    if self.program.fails:
                        raise PlannedError
                except (Exception, AgentKilled) as error:
                    self.ending, run_round = error, holding.enter_context(_holding_commands(self._sandbox))
                    raise
        except (Exception, AgentKilled) as error:
            self.exit_error = None if self.ending else error
        self._undo_fault = self.program.undo_fault
        return run_round

    def _observe_undos(self, proceed):
        for vendor in self.vendors.values():
            vendor.lose(self._undo_fault)
        writes = self._count_writes()
        call = Call(UNDO, self.state)
        proceed()
        for vendor in self.vendors.values():
            vendor.lose(None)
        if self._count_writes() > writes:
            self._undo_fault = None
        self.state = call.after = self._world.read(UNDO)
        if call.changes:
            self.calls.append(call)

    def _count_writes(self):
        return sum(each.count_writes() for each in self.vendors.values())

    def _act_all(self, numbered):
        for index, action in numbered:
            self._act(index, action)

    def _act(self, index, action):
        if not (action.uses_amends and self._sandbox):
            self._run_lines(index, action)
            return

        def in_own_workflow():
            with workflow(f"other-{index}"):
                self._run_lines(index, action)

        contextvars.Context().run(in_own_workflow)  # so that it does not become a child of the agent's workflow

    def _run_lines(self, index, action):
        draw = Draw(action, self._world, self.state)
        try:
            sources = [draw.fill(line) for line in action.lines]
        except NoSuchObjectError:
            return
        self._world.used |= draw.named
        writing = [at for at, line in enumerate(action.lines) if line.contract] or [None]
        names = self._world.create_clients(retries=int(action.retried_by == SDK), is_colleague=action.is_colleague)
        for at, (line, source) in enumerate(zip(action.lines, sources, strict=True)):
            call = Call(AGENT if action.is_agent else OTHER, self.state, {}, (index, at), action, source, line.contract)
            call.fault = action.fault if at == writing[action.seed % len(writing)] else None
            call.named, call.built_on, call.containers = draw.named, draw.find_built_on(line), draw.containers
            self._call(call, self.vendors[FAMILIES[line.family].vendor], names)
            if call.error is not None:
                if isinstance(call.error, AgentKilled) or (action.is_agent and not action.is_caught):
                    raise call.error
                return

    def _call(self, call, vendor, names):
        tries = 2 if call.fault and call.action.retried_by == PROGRAM else 1
        if call.position in self._prevented:
            call.fault, tries = None, self._prevented[call.position]
        writes, events = vendor.count_writes(), len(self._sandbox.events()) if self._sandbox else 0
        if call.fault not in (KILL_BEFORE, KILL_AFTER):
            vendor.lose(call.fault)
        elif self._sandbox:
            self._sandbox.kill_in(call.contract, after_effect=call.fault == KILL_AFTER)
        for _ in range(tries):
            try:
                with contextlib.nullcontext() if call.actor == AGENT or call.action.uses_amends else exempt():
                    exec(call.source, names)
            except (Exception, AgentKilled) as error:
                call.error = error
            else:
                call.error = None
            if not isinstance(call.error, Exception):
                break
        vendor.lose(None)
        call.writes = max(0, vendor.count_writes() - writes - (call.fault == LOSE_REQUEST))
        if self._sandbox and call.actor == AGENT:
            self._sandbox.clear_faults()
            started = [e for e in self._sandbox.events()[events:] if isinstance(e, StepEvent) and e.status == "STARTED"]
            call.before_images = b" ".join(each.captured or b"" for each in started)
            call.steps = {each.step_id: each.tool_name for each in started}
        self.state = call.after = self._world.read(f"{call.actor}-{call.action.seed}")
        self.calls.append(call)


@contextlib.contextmanager
def _holding_commands(sandbox):
    """Keep commands from the compensator, so that the second actor can act at known points of a rollback."""
    processor, compensator, held = sandbox._parts.processor, sandbox._parts.scheduler._compensator, []
    submit, processor.on_command = processor.on_command, lambda *command: held.append(command)

    def run_round():
        for _ in range(len(held)):
            submit(*held.pop(0))
        compensator.wait_until_idle(120)

    try:
        yield run_round
    finally:
        processor.on_command = submit
        run_round()


_FAULT_TEXTS = {
    LOSE_REQUEST: "the request is lost",
    LOSE_RESPONSE: "the response is lost",
    KILL_BEFORE: "the agent is killed before the request",
    KILL_AFTER: "the agent is killed after the request",
}


def describe(run):
    """Return a run as a readable program, with what each line changed."""
    program, lines, is_open = run.program, [], False
    body = range(len(program.before), len(program.before) + len(program.body))
    for call in run.calls:
        is_inside = call.actor != UNDO and call.position[0] in body
        if is_inside != is_open:
            lines.append("with workflow():" if is_inside else _describe_ending(run))
        is_open, indent = is_inside, "    " * is_inside
        lines.append(f"{indent}{call.source}{_describe_circumstances(call)}" if call.source else "# amends undoes:")
        lines += [f"{indent}#   {each}" for each in _describe_changes(call)]
    lines += [_describe_ending(run)] * is_open
    if program.undo_fault:
        lines.append(f"# In the first write of the rollback, {_FAULT_TEXTS[program.undo_fault]}.")
    lines += [f"# Incident {each.kind} of step {(each.step_id or '')[:4]}: {each.summary}" for each in run.incidents]
    return "\n".join(lines)


def _describe_changes(call):
    for label in dict.fromkeys(label for label, _ in call.changes):
        changes = {name: values for (changed, name), values in call.changes.items() if changed == label}
        if label not in call.after:
            yield f"{label} is gone"
        elif changes.pop("exists", None):
            yield f"{label} is new: " + ", ".join(f"{name} {new!r}" for name, (_, new) in changes.items())
        else:
            yield f"{label}: " + ", ".join(f"{name} {old!r} -> {new!r}" for name, (old, new) in changes.items())


def _describe_ending(run):
    return "    raise PlannedError" if isinstance(run.ending, PlannedError) else "# The workflow's block ends."


def _describe_circumstances(call):
    action, notes = call.action, [f"step {each[:4]}" for each in call.steps]
    if call.actor == OTHER:
        account = " with its own account" if action.is_colleague else ""
        notes.append(f"a second actor{account}{', in a workflow that succeeds' if action.uses_amends else ''}")
    if call.fault:
        notes.append(_FAULT_TEXTS[call.fault] + (f", and {action.retried_by} retries" if action.retried_by else ""))
    if call.error is not None:
        handling = ", which is caught" if action.is_caught else ""
        notes.append(f"raises {type(call.error).__name__}({str(call.error)[:200]!r}){handling}")
    return f"  # {'; '.join(notes)}" if notes else ""
