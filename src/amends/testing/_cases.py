"""The situations that a rehearsal tries, and the advice that their evidence supports. No I/O.

The trial `down` also follows a twin, and `undo down` also follows an edit. A chat's `retry` counts as not tried if its
second run is a new request, or raises.
"""

from __future__ import annotations

from amends.schemas._record import Record
from amends.schemas.contract import COMPARE, Contract, Idempotency
from amends.schemas.facts import Decision, StepStatus
from amends.testing._faults import Fault
from amends.tools.definition.handlers import Role


class NetworkFault(Record):
    """What a client gets instead of its response. Without a timeout or an HTTP status, that is a reset."""

    arrives: bool = True  # the service still executes the request
    lasts: bool = False  # the client's own retries fail too
    status: int = 0
    times_out: bool = False


class Case(Record):
    """One column of the table."""

    name: str
    network: NetworkFault | None = None
    fallback: Fault | None = None  # replaces `network` for a client that does not use Python's sockets
    role: Role = Role.FORWARD  # whose requests are disturbed
    kills: bool = False
    advice: str = ""  # for a wrong result that the simpler cases did not have


_DOWN = NetworkFault(arrives=False, lasts=True, status=503)
_OWN_CHANGE = "An undo must revert only its own call's change. Select by the returned id. "
NOT_CONTINUED = (
    "A retry must repeat each call with the same arguments and key, and its other writes must be idempotent."
)

ROLLBACK = Case("rollback", advice="Correct the undo. If this is a trace that may stay, leave it out of `world`.")
SENT_AGAIN = Case("sent again")
EARLIER_TWIN = Case("earlier twin", advice=f"{_OWN_CHANGE}Give an upsert `existed_when`, or `capture` and `restore`.")
LATER_TWIN = Case("later twin", advice=f"{_OWN_CHANGE}Use `restore` for a value that you write back.")
EDIT = Case(
    "edit",
    advice="The undo must notice a change. Use `capture` and `restore` if the caller names the object. "
    "Otherwise compare the object with what the call made, and return `InUse` if it differs.",
)
READS_DOWN = Case(
    "reads down",
    NetworkFault(arrives=False, status=503),
    advice="A capture or another read must raise if its request fails, and the job must not clean up by itself.",
)
UNDO = Case(
    "undo",
    advice="Nobody else has written. A guard must allow for the job's later calls, which `current_step().undone_first` "
    "lists if they name the id that its call returned, or share one of its `resources`.",
)
RETRY = Case(
    "retry",
    advice="amends must recognise each repeated write. Make it in a declared tool, which generates its own ids.",
)
JOB_RETRY = Case(
    "retry",
    fallback=Fault.KILL_AFTER_RECORD,
    advice="A retry does not run a finished tool again. Let the tool commit its own writes, and return what it would "
    f"change in memory. {NOT_CONTINUED}",
)
KILL = Case("kill", kills=True)
DOWN = Case("down", _DOWN, Fault.LOST_REQUEST)
DECLINED = Case("declined", NetworkFault(arrives=False, status=402))
OWN_PROCESS = Case(
    "own process", kills=True, advice="A handler cannot use what the agent or the test has set in memory."
)
UNDO_DOWN = Case(
    "undo down", _DOWN, Fault.FAILED_UNDO, Role.UNDO, advice="Each handler must raise if its request fails."
)
OF_CALLS = (
    KILL,
    Case("timeout", NetworkFault(times_out=True), Fault.LOST_ANSWER),
    Case("reset", NetworkFault()),
    Case("503", NetworkFault(status=503)),
    DOWN,
    DECLINED,
    Case("probe down", _DOWN, role=Role.PROBE, kills=True, advice="A probe that cannot search must raise."),
    Case(
        "undo lost",
        NetworkFault(),
        Fault.LOST_UNDO_ANSWER,
        Role.UNDO,
        advice="The undo is not safe to interrupt and repeat. Send `KEY` with each write. If the service takes no key, "
        'declare `idempotency="neither"` and a `verify`, and turn off the client\'s retries.',
    ),
    UNDO_DOWN,
    OWN_PROCESS,
)

UNRECORDED = "The job changes this outside its tools. Write it through a reversible tool or intercepted PostgreSQL."
SKIPPED = "A note such as a paid flag has survived the rollback. Write it through a reversible tool, or drop it."
REPLAYED = "The service seems to remember the undone run. Send `KEY`, or add `current_run_id()` to your own key."
FALSE_REFUSAL = (
    "The call counted as refused after it had written. Remove that error from `refused_by`, or turn off the "
    "client's retries."
)
SEVERAL_WRITES = "This tool makes several writes, so it can stop halfway. Give each write a tool of its own."
UNSEEN = "A rehearsal would pass any undo of this. Show the change in `world`, or name the tool in `accept`."


def advise_on_call(contract: Contract, status: StepStatus | None, probed: Decision | None, *, has_written: bool) -> str:
    """Explain a wrong result from what the disturbed call and its probe have reported, or return ""."""
    if status is StepStatus.SUCCEEDED:
        return (
            "The tool returned although its request had failed. It must raise, and its client may retry only with a "
            "key that the service honours."
        )
    if probed is Decision.ABSENT:
        return "The probe missed the call's effect. Send the key with the call's first write, and search by `step.key`."
    if probed is Decision.PRESENT and not has_written:
        return "The probe found an effect that the call never had. Search by `step.key`."
    if probed is Decision.PRESENT and contract.probe:
        return "The undo got its arguments from the probe. `Present` must carry what the tool would have returned."
    if contract.call.idempotency is not Idempotency.NEITHER and not contract.captures:
        return "The call was sent again, as its `idempotency` allows. Check that the service gets and honours the key."
    return ""


def advise_on_incident(kind: str, case: Case, contract: Contract) -> str:
    """Return the likely cure for an incident that no other writer has caused, or "" if its own text must do."""
    match kind:
        case "irreversible":
            return "If an operator should decide here, name the tool in `accept`."
        case "unclassified" | "no_undo":
            return "Declare the tool's effect and its undo."
        case "arguments_missing":
            source = "probe's `Present`" if contract.probe and case is not ROLLBACK else "call"
            return f"The {source} must have what the undo's `arguments` select. A null needs a default."
        case "changed_since" if contract.writes and case is ROLLBACK:
            return (
                "Nobody else has written, so `capture` returns another form than `writes` selects. If the service "
                "reformats the value, pass it in that format, or convert it back in `capture`."
            )
        case "changed_since" | "unknown" if (
            contract.restores == COMPARE and not contract.writes and case is not ROLLBACK
        ):
            return 'Tell `capture` what the call leaves, as in writes="input.city", or writes="`null`" for a deletion.'
        case "unknown" if not contract.probe and not contract.captures:
            return "Add a probe that searches by `step.key`."
        case "unknown" | "undo_withheld" if case is not ROLLBACK:
            return (
                "amends cannot tell what this call has done. Store its key on the object and probe for that, or "
                "declare its `idempotency`. If the service allows neither, name the tool in `accept`."
            )
        case "undo_failed" if case.role is Role.UNDO and not contract.verify:
            return "Add a `verify`, which tells amends whether the undo must run again."
    return ""
