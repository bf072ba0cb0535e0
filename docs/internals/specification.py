"""The core of amends as a program that you can run: `python docs/internals/specification.py`.

An agent charges a card and is killed. The customer must get one refund, although no process knows whether the charge
went through, and the process that sends the refund may be killed too.

A process cannot both call a service and record the call in one atomic step. So it first writes "started" to an ordered
log, the ledger, then calls, and then writes the outcome. A crash leaves a start without an outcome. Each start has a
time limit, its lease, after which the outcome counts as unknown. Three parties share the ledger:

1. The agent writes before it calls, so no effect is forgotten.
2. The processor reads the ledger and decides what each call, or step, needs next. It never calls a service. It numbers
   the attempts of an undo. If one's outcome is unknown, it allows another only if a repeat cannot pay twice.
3. A compensator runs an attempt only if its own "started" is the first for that attempt, so no attempt runs twice.

These three parts model one run of one workflow, in which no call uses the result of another. Part 4 builds on them,
and says when the work of a job or a chat is kept and when it is undone. The model has no clock, so an expired lease is
just an event. The tours in architecture.md show the real code, and list what the model leaves out.

Each `if` and `case` above the story is a rule. tests/unit/test_specification.py compares them with the real code on
generated cases, and checks that the two disagree when any one rule is removed.
"""

from collections.abc import Callable
from contextlib import suppress
from dataclasses import dataclass, field

# These are example values. A real contract sets its own limits for probes and undo attempts.
PROBES_MAX = 2
RESENDS_MAX = 3
UNDO_ATTEMPTS_MAX = 10


@dataclass(frozen=True)
class Contract:
    """What a tool's author declares about its service.

    Idempotency is "key" if the service recognises a repeated request by its key, "natural" if a repeat is harmless, and
    otherwise "neither".
    """

    call_idempotency: str = "neither"
    undo_idempotency: str | None = None  # None: the call cannot be undone.
    has_probe: bool = False  # The service can be asked whether the call took effect.
    has_verify: bool = False  # The service can be asked whether the undo took effect.


@dataclass(frozen=True)
class Event:
    subject: str  # "workflow", "call", "probe", "undo" or "operator"
    status: str
    step: str = ""
    attempt: int = 0
    contract: Contract = Contract()  # The start of a call carries it, so the processor needs none of the agent's code.
    resources: tuple[str, ...] = ()  # The records that a call touches, if its tool declares them.
    is_outage: bool = False  # An attempt of an undo has found its service unavailable.


@dataclass(frozen=True)
class UndoCommand:
    """The processor's permission for one attempt of an undo. It may be delivered late, and more than once."""

    step: str
    attempt: int
    key: str  # The idempotency key, which all attempts share.
    verify_first: bool
    events_seen: int  # The length of the ledger when the processor decided.


@dataclass
class Process:
    """An agent or a compensator. The fields after `ledger` simulate faults and delays."""

    ledger: list[Event]
    is_acknowledged: bool = True  # False: its write gets no answer, so it cannot tell whether the ledger has it.
    lease_used: float = 0.0  # The part of the lease that passes between writing "started" and calling.
    has_seen_end: bool = False  # The agent has heard from the processor that its workflow has ended.


# --- 1. The agent writes before it calls ------------------------------------------------------------------------------


def make_call(agent: Process, step: str, contract: Contract, tool: Callable[[], str]) -> None:
    """Record and make a call. `tool` returns "succeeded", "failed" (certainly without effect) or "unknown"."""
    agent.ledger.append(Event("call", "started", step, contract=contract))
    outcome = call_if_safe(agent, tool)
    agent.ledger.append(Event("call", outcome, step))


def call_if_safe(agent: Process, tool: Callable[[], str]) -> str:
    if not agent.is_acknowledged:  # A crash could now leave an effect that the ledger does not show.
        return "not executed"
    if agent.has_seen_end:
        return "not executed"
    if agent.lease_used >= 0.5:  # The call could arrive after a probe has reported that it never happened.
        return "not executed"
    return tool()


def judge_retry(ledger: list[Event]) -> str:
    """Return whether a queue's retry of this workflow's job may "run", must "wait", or is "refused".

    A retry that began earlier could find the first run's record, write nothing and succeed. The first run's undo would
    then delete that record.
    """
    phase, _ = decide(ledger)
    if any(event.status == "rollback requested" for event in ledger):  # An operator has taken the work back.
        return "refused"
    if phase in ("succeeded", "closed with loss"):  # An effect remains, and another run would repeat it.
        return "refused"
    if phase == "compensated":
        return "run"
    return "wait"


# --- 2. The processor decides from the ledger alone -------------------------------------------------------------------


@dataclass
class Step:
    contract: Contract
    resources: tuple[str, ...]
    effect: str = "open"  # "open" while a request is in flight, and then "present", "absent" or "unknown"
    probes: int = 0
    resends: int = 0
    undo: str = "not running"  # or "running", "abandoned" to an operator, "undone" or "accepted as a loss"
    undo_attempt: int = 0  # The only attempt that may run.
    undo_attempts_used: int = 0
    undo_may_have_happened: bool = False  # An attempt of the undo has ended without an answer.


@dataclass
class Workflow:
    phase: str = "running"
    steps: dict[str, Step] = field(default_factory=dict)
    has_disproved_call: bool = False  # A probe has found that a call had no effect.


def apply_event(workflow: Workflow, event: Event) -> None:
    step = Step(event.contract, event.resources)
    if event.step:
        step = workflow.steps.setdefault(event.step, step)
    match event.subject, event.status:
        case "workflow", "succeeded" if workflow.phase == "rolling back":  # A slow agent cannot stop a rollback.
            pass
        case "workflow", "succeeded":  # The report is believed only once every call's outcome is known.
            workflow.phase = "finishing"
        case "workflow", "failed" | "timed out" | "rollback requested":  # The model has no failure after a success.
            workflow.phase = "rolling back"
        case "call", "re-sent":
            step.effect = "open"
            step.resends += 1
            step.probes = 0
        case ("call", "succeeded") | ("probe", "present"):
            step.effect = "present"
        case "call", "failed" | "not executed" if not step.resends:
            step.effect = "absent"
        case "call", status if status != "started":
            # The call got no answer, or a re-send failed, which says nothing about the first request.
            step.effect = "unknown"
        case "probe", "absent":
            step.effect = "absent"
            workflow.has_disproved_call = True
        case "probe", "unknown":
            step.probes += 1
        case "operator", "accept loss":
            step.undo = "accepted as a loss"
        case "undo", _:
            apply_undo_event(step, event)


def apply_undo_event(step: Step, event: Event) -> None:
    if event.status == "undone":  # A refund has been paid, however late the news comes.
        step.undo = "undone"
    if step.undo not in ("not running", "running"):
        return
    if event.attempt != step.undo_attempt:  # An old command was delivered again.
        return
    if event.status == "started":
        step.undo = "running"
        return
    # The ledger now shows how this attempt ended. Nothing else allows the next one.
    step.undo = "not running"
    step.undo_attempt += 1
    if event.status == "released":  # Nothing was sent, so the attempt does not count against the limit.
        return
    step.undo_attempts_used += 1
    if event.is_outage:  # The undo outlasts the outage. The real limit applies again after a day.
        step.undo_attempts_used -= 1
    if event.status in ("unknown", "timed out"):
        step.undo_may_have_happened = True
        is_safe_to_repeat = step.contract.undo_idempotency != "neither" or step.contract.has_verify
        if not is_safe_to_repeat:  # Another attempt could pay twice, so an operator must look.
            step.undo = "abandoned"
    if event.status == "failed permanently":
        step.undo = "abandoned"
    if step.undo_attempts_used >= UNDO_ATTEMPTS_MAX:
        step.undo = "abandoned"


def decide(ledger: list[Event]) -> tuple[str, dict[str, str | UndoCommand]]:
    """Return the workflow's phase, and what each step needs: "wait", "probe", "re-send", "operator" or an undo."""
    workflow = Workflow()
    for event in ledger:
        apply_event(workflow, event)
    if workflow.phase == "running":
        return "running", {}
    if workflow.phase == "finishing":
        unsure = {name: step for name, step in workflow.steps.items() if step.effect in ("open", "unknown")}
        if unsure:
            return "finishing", {name: next_check(step) for name, step in unsure.items()}
        if not workflow.has_disproved_call:  # Otherwise it may rely on a call that never happened. Jobs are in part 4.
            return "succeeded", {}
    needs = plan_rollback(workflow, len(ledger))
    if needs:
        return "rolling back", needs
    if any(step.undo == "accepted as a loss" for step in workflow.steps.values()):
        return "closed with loss", {}
    return "compensated", {}


def plan_rollback(workflow: Workflow, events_seen: int) -> dict[str, str | UndoCommand]:
    needs: dict[str, str | UndoCommand] = {}
    blocking: list[Step] = []  # The later steps that are not undone yet, and the steps that those depend on.
    for name, step in reversed(workflow.steps.items()):
        if step.effect == "absent":
            continue
        is_blocked = any(depends_on(later, step) for later in blocking)
        is_closed = step.undo in ("undone", "accepted as a loss")
        # The model never waits for an operator. The real code does for the calls that this one relies on.
        is_pending = not is_closed and find_need(step) != "operator"
        if is_pending or is_blocked:
            blocking.append(step)
        if is_closed:
            continue
        needs[name] = find_need(step)
        if is_blocked and needs[name] in ("undo", "re-send"):  # A probe changes nothing, so it need not wait.
            needs[name] = "wait"
        if needs[name] == "undo":
            verify_first = step.undo_may_have_happened and step.contract.has_verify
            needs[name] = UndoCommand(name, step.undo_attempt, f"undo-{name}", verify_first, events_seen)
    return needs


def depends_on(later: Step, earlier: Step) -> bool:
    """Return whether the later step must be undone first. Only declared resources allow another order."""
    if not later.resources or not earlier.resources:
        return True
    if earlier.effect != "present":  # Its result is unknown, so the later call may have used an id from it.
        return True
    return any(resource in later.resources for resource in earlier.resources)


def next_check(step: Step) -> str:
    """Return how to learn whether a call took effect, without changing anything at its service."""
    if step.effect == "open":
        return "wait"
    if step.contract.has_probe and step.probes < PROBES_MAX:
        return "probe"
    return "operator"


def find_need(step: Step) -> str:
    if step.undo == "running":
        return "wait"
    if step.undo == "abandoned":
        return "operator"
    if step.effect != "present" and next_check(step) != "operator":
        return next_check(step)
    if step.contract.undo_idempotency is None:
        return "operator"
    if step.effect == "present":
        return "undo"
    # The outcome is still unknown. A successful re-send leaves exactly one effect, which can then be undone.
    if step.contract.call_idempotency != "neither" and step.resends < RESENDS_MAX:
        return "re-send"
    if step.contract.undo_idempotency == "natural":  # Deleting what was never created does no harm.
        return "undo"
    return "operator"


# --- 3. A compensator runs only an attempt that it owns ---------------------------------------------------------------


def run_undo(
    compensator: Process, command: UndoCommand, undo: Callable[[str], str], verify: Callable[[], bool]
) -> None:
    """Handle one delivery of a command. `undo` takes the key, and `verify` tells whether the undo has happened."""
    ledger = compensator.ledger
    own_offset = len(ledger)  # Kafka gives each write an offset of its own, even if two compensators race.
    ledger.append(Event("undo", "started", command.step, command.attempt))
    if not compensator.is_acknowledged:
        return
    ownership = check_ownership(command, ledger[command.events_seen : own_offset])
    if ownership == "lost":  # Write nothing. An outcome would allow the next attempt while the owner runs this one.
        return
    if ownership == "stale" or compensator.lease_used >= 0.5:  # A late request could overlap the next attempt.
        outcome = "released"
    elif command.verify_first and verify():
        outcome = "undone"
    else:
        outcome = undo(command.key)
    ledger.append(Event("undo", outcome, command.step, command.attempt))


def check_ownership(command: UndoCommand, between: list[Event]) -> str:
    """Judge the events between the processor's decision and this compensator's own "started"."""
    of_step = [event for event in between if event.step == command.step]
    of_undo = [event for event in of_step if event.subject == "undo"]
    if any(event.attempt >= command.attempt for event in of_undo):  # Another compensator came first.
        return "lost"
    if any(event.status == "undone" for event in of_undo):  # An earlier attempt succeeded after all.
        return "lost"
    # The attempt is ours, but the processor might decide differently now.
    if any(event.status in ("failed", "failed permanently") for event in of_undo):  # No retry may be left.
        return "stale"
    if any(event.subject == "operator" for event in of_step):
        return "stale"
    calls = [event for event in between if event.subject == "call"]
    if any(event.status in ("started", "re-sent") for event in calls):  # That call may have to be undone first.
        return "stale"
    return "owned"


# --- 4. Interrupted work is continued, and unwanted work is undone ----------------------------------------------------


@dataclass
class Work:
    """A job, or a chat's message, over all of its deliveries."""

    # "retry_within" for a job, "chat" and "keep" for a chat, "undo_for", and "probe" for its tools
    options: set[str]
    state: str = "unknown"  # or "waiting" for a retry, "kept", "undone", "succeeded" or "revoked"
    calls: list[str] = field(default_factory=list)  # The calls that amends knows to be in effect.
    books: list[str] = field(default_factory=list)  # What the services have done.


def deliver_work(work: Work, calls: list[str], end: str) -> str:
    """Run one try. It ends in "success", in an "error" after its calls, or in a "kill" inside its last call."""
    if work.state in ("succeeded", "revoked"):
        return "refused"
    for call in calls:
        if call not in work.calls:  # Otherwise the try gets the recorded result, or sends the first key again.
            work.calls.append(call)
            work.books.append(call)
    if end == "success":
        work.state = "succeeded"
    elif "retry_within" in work.options:  # The queue will try again, so a refund would be needless.
        work.state = "waiting"
    elif "keep" in work.options:  # The user may already have read "You are booked".
        work.state = "kept"
        # A cut-off call that its probe finds is finished under its key. Any other may be half done, or not even begun.
        if end == "kill" and "probe" not in work.options:
            work.books.append(f"undo {work.calls.pop()}")
    else:
        roll_back(work)
    return "ran"


def judge_caught_error(options: set[str], effect: str) -> tuple[str, bool]:
    """Return the state of work that has caught a call's error and returned, and whether an incident opens.

    `effect` is what the probe finds: "present", "absent" or "unknown".
    """
    if "retry_within" in options:  # A job that returns has succeeded. Its code was told that the call had failed.
        return "succeeded", effect != "absent"
    if effect == "absent":  # Any other workflow is all or nothing.
        return "undone", False
    if effect == "unknown":
        return "waiting", True
    return "succeeded", True


def roll_back(work: Work) -> None:
    """Do in one step what parts 2 and 3 achieve if every undo succeeds."""
    while work.calls:
        work.books.append(f"undo {work.calls.pop()}")
    work.state = "undone"


def let_hours_pass(work: Work) -> None:
    """Outlast `retry_within` and the grace period, but not `undo_for`. Work that has ended stays remembered."""
    if work.state == "waiting":  # The queue has given the job up.
        roll_back(work)


def take_back(work: Work, changed: set[str]) -> str:
    """Handle the application's `undo`. Someone else has since changed the records of the calls in `changed`."""
    if "undo_for" not in work.options:
        return "refused"
    if work.state == "unknown":  # A job that is still queued will run.
        return "refused"
    if changed.intersection(work.calls):  # Every dry check comes before the first undo, so a refusal changes nothing.
        return "refused"
    roll_back(work)
    work.state = "revoked"  # A redelivery must not bring the work back.
    return "undone"


# --- The story of one killed call -------------------------------------------------------------------------------------


def tell_story() -> None:
    ledger: list[Event] = []
    requests: list[str] = []  # The keys of the refund requests. The service pays once for each distinct key.
    printed = 0

    def tell(text: str) -> None:
        nonlocal printed
        print(text)
        for offset, event in enumerate(ledger[printed:], printed):
            attempt = f" (attempt {event.attempt})" if event.subject == "undo" else ""
            print(f"    ledger[{offset}]: {event.subject} {event.status}{attempt}")
        printed = len(ledger)
        phase, needs = decide(ledger)
        print(f"    a retry of the job: {judge_retry(ledger)}")
        print(f"    processor: {phase}; next: {needs.get('charge', 'nothing')}\n")

    def charge_and_die() -> str:
        raise SystemExit

    def refund(key: str) -> str:
        requests.append(key)
        return "undone"

    def refund_and_die(key: str) -> str:
        refund(key)
        raise SystemExit

    def deliver(command: str | UndoCommand, undo: Callable[[str], str]) -> None:
        assert isinstance(command, UndoCommand)
        with suppress(SystemExit):
            run_undo(Process(ledger), command, undo, verify=lambda: False)

    with suppress(SystemExit):
        make_call(Process(ledger), "charge", Contract("key", "key", has_probe=True), charge_and_die)
    tell("The agent charges a card, and is killed before it can record the answer.")
    ledger.extend([Event("workflow", "timed out"), Event("call", "timed out", "charge")])
    tell("The leases of the workflow and of the call expire. The outcome of the charge is unknown.")
    ledger.append(Event("probe", "present", "charge"))
    tell("A compensator asks the payment service, which has the charge.")
    _, needs = decide(ledger)
    deliver(needs["charge"], refund_and_die)
    tell("Compensator A sends the refund, and is killed before it can record the answer.")
    deliver(needs["charge"], refund)
    tell("Compensator B gets the same command. It finds A's start before its own, and sends nothing.")
    ledger.append(Event("undo", "timed out", "charge"))
    tell("A's lease expires. The service takes an idempotency key, so another attempt is safe.")
    _, needs = decide(ledger)
    deliver(needs["charge"], refund)
    tell("B sends the refund with the same key. The service recognises the key, and pays nothing more.")
    print(f"Refund requests: {len(requests)}. Refunds paid: {len(set(requests))}.")


if __name__ == "__main__":
    tell_story()
