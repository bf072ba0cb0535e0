"""A tool's contract: everything needed to undo a call given only its STARTED event.

A step's first `StepEvent` carries the contract as bytes (Avro single-object encoding, built once per tool). The
processor stores it once per digest, and an undo does not depend on the calling code still being deployed. A contract
holds only names, never classes, so a record cannot make its reader import anything.
"""

from __future__ import annotations

from collections.abc import Mapping
from dataclasses import dataclass, field
from enum import StrEnum
from functools import lru_cache
from typing import NamedTuple

from amends.schemas.attributes.contracts import (
    LANE,
    NO_BEFORE_IMAGE,
    READS,
)

# The kinds of handler: Python code, or an HTTP or MCP request declared as data.
PYTHON = "python"
HTTP = "http"
MCP = "mcp"


# Values of `Contract.restores`. With "handler", the undo compares and restores the before-image by itself.
PLAIN = "plain"
COMPARE = "compare"
HANDLER = "handler"


# Values of `Contract.duplicates`.
RESULT = "result"
REFUSE = "refuse"
ALLOW = "allow"


# Values of `Contract.fence`.
ECHO = "echo"
STRICT = "strict"


HAS_SECRETS = "an argument is secret"
"""A value of `NO_RESEND`. It is stored and compared, so it must not be reworded."""


POSTGRES_TRANSACTION = "postgres.transaction"
"""The name of the ready-made contract for a PostgreSQL transaction, and of its steps."""
TRANSACTION_RESIDUE = (
    "a risk to others who relied on its changes without writing a row, for example through a read, an ON CONFLICT DO "
    "NOTHING or a repeated DELETE"
)
"""What the undo of any such transaction leaves behind. It is for operators, so a model's note omits it."""

GUARDED_UNDO = "postgres.guarded_transaction"
"""The name of the undo of a transaction that has guards. By it, compensators run them and processors keep its order."""

ENDLESS_MS = 100 * 365 * 86_400_000
"""The cap on a recorded duration that is added to a time, so that the sum fits in an Avro long."""


class Effect(StrEnum):
    """A tool's effect class: what its calls do to external systems."""

    NONE = "none"
    REVERSIBLE = "reversible"
    COMPENSABLE = "compensable"
    IRREVERSIBLE = "irreversible"
    UNCLASSIFIED = "unclassified"


class Around(StrEnum):
    """What happens to a step's dependencies while the step waits for an operator."""

    GO_ON = "go_on"  # They are undone anyway.
    HALT = "halt"  # They wait too.


class Idempotency(StrEnum):
    """How a service treats a request that is sent twice."""

    KEY = "key"  # It takes an idempotency key and remembers it for `key_ttl_ms`.
    NATURAL = "natural"  # A repeat changes nothing.
    NEITHER = "neither"  # A repeat has a second effect.


def _reusable_ms(key_ttl_ms: int | None, lease_ms: int) -> int | None:
    """Subtract one lease, because a request can be in flight that long and must arrive before the key expires."""
    return None if key_ttl_ms is None else min(max(0, key_ttl_ms - lease_ms), ENDLESS_MS)


@dataclass(frozen=True, slots=True)
class CallTerms:
    """The options of the tool call itself."""

    idempotency: Idempotency = Idempotency.NEITHER
    key_ttl_ms: int | None = None  # After this, the service counts as NEITHER. None: keys never expire.
    lease_ms: int = 60_000  # How long an attempt may stay open before its outcome is unknown.
    settle_ms: int = 5_000  # How long after an attempt has ended its effect may still appear.
    accepted_ms: int = 3_600_000  # How long the service may take to process an accepted request (202).
    answers_later: bool = False  # The service is declared to answer 202, so a lost response may have been one.

    @property
    def key_reusable_ms(self) -> int | None:
        """How long after its first use a key may be sent again, or None for no limit."""
        return _reusable_ms(self.key_ttl_ms, self.lease_ms)


@dataclass(frozen=True, slots=True)
class UndoTerms:
    """The options of an undo: its handler, arguments, retries and limits."""

    handler: str  # The name that a compensator looks up. For a Python handler, the tool's name.
    lane: str  # The lane whose compensators run the undo.
    kind: str = PYTHON  # For HTTP and MCP, the request is in `specification`.
    arguments: Mapping[str, str] = field(default_factory=dict)  # JMESPath over the step, by parameter.
    idempotency: Idempotency = Idempotency.NEITHER
    key_ttl_ms: int | None = None
    lease_ms: int = 30_000
    settle_ms: int = 5_000
    attempts_max: int = 5  # For a record without it. A tool's `attempts` has its own default.
    backoff_ms: int = 1_000  # Doubles with each counted attempt.
    backoff_cap_ms: int = 60_000
    window_ms: int | None = None  # How long after STARTED the undo remains possible. None: forever.
    residue: str = ""  # What even a successful undo leaves behind.
    commutes: bool = False
    specification: bytes | None = None
    optional_arguments: tuple[str, ...] = ()  # May resolve to nothing, because the handler has defaults for them.
    agent_tool: str = ""  # The tool with which the agent can perform the same undo itself.
    covers: tuple[str, ...] = ()  # Tools whose steps this undo also reverts, if they name what this step created.
    accepted_ms: int = 3_600_000  # How long the service may take to process an accepted request (202).
    undos_max: int | None = None  # This tool's concurrency limit across workflows. None: the processor's setting.
    undos_per_minute: int | None = None  # This tool's rate limit across workflows. None: the processor's setting.
    breaker_failures: int | None = None
    """Consecutive workflows with a failed undo that open the circuit breaker. 0: never."""
    retry_within_ms: int | None = None  # How long after the first counted attempt retries may start. None: no limit.
    answers_later: bool = False  # The service is declared to answer 202, so a lost response may have been one.
    deletes_data: bool = False  # It deletes or overwrites data that the call stored, which may be the last copy.
    function: str = ""  # The import path of a Python undo, if it has one. It shows that two tools share an undo.

    @property
    def key_reusable_ms(self) -> int | None:
        """How long after its first use a key may be sent again, or None for no limit."""
        return _reusable_ms(self.key_ttl_ms, self.lease_ms)


@dataclass(frozen=True, slots=True)
class ProbeTerms:
    """The options of a probe, which asks whether the call took effect."""

    handler: str
    kind: str = PYTHON
    lease_ms: int = 30_000
    attempts_max: int = 5
    backoff_ms: int = 1_000
    backoff_cap_ms: int = 60_000
    specification: bytes | None = None


@dataclass(frozen=True, slots=True)
class VerifyTerms:
    """The options of a verify handler, which asks whether the undo took effect."""

    handler: str
    kind: str = PYTHON
    specification: bytes | None = None
    guards: bool = False  # It also runs before the first attempt, and can answer that others use the effect.


@dataclass(frozen=True, slots=True)
class Contract:
    """A tool's declaration as data. Durations are in milliseconds."""

    tool_name: str
    effect: Effect
    tool_version: str = ""
    call: CallTerms = CallTerms()
    undo: UndoTerms | None = None
    probe: ProbeTerms | None = None
    verify: VerifyTerms | None = None
    refused_by: tuple[str, ...] = ()  # Qualified names of the exceptions that mean the call had no effect.
    resources: tuple[str, ...] = ()  # JMESPath expressions over `input` for the resources that it touches.
    captures: bool = False
    restores: str = PLAIN  # With "compare", undo only if the current value is still what the step wrote.
    repeatable: bool = False
    attributes: Mapping[str, str] = field(default_factory=dict)
    writes: str = ""  # JMESPath over the step for the after-image. If empty, the capture runs again.
    failed_calls_max: int | None = None  # How many calls may fail in one epoch. One more fails the workflow.
    duplicates: str = RESULT  # How to treat an equal call that a model plans again: result, refuse or allow.
    fence: str = ECHO  # With "strict", the call waits until the processor has seen its STARTED in a live epoch.
    approval_ms: int | None = None  # How long an approval request stays open. None: no approval is needed.
    accepted_when: str = ""  # JMESPath over `input` and `output`: the service will process the request later.
    around_waiting: Around | None = None  # Applies while this tool's undo waits for an operator. None: the policy's.
    pivot: bool | None = None  # Whether the call is a point of no return. None: only if it is irreversible.
    second_person: tuple[str, ...] = ()  # Decisions on its calls that need two operators, besides the policy's.
    destroys_data: str = ""  # JMESPath over `input` and `captured`: the call removes data. "": not declared.
    existed_when: str = ""  # JMESPath over `input`, `captured` and `output`: the call found its effect already there.


def stays_after_undo(contract: Contract) -> bool:
    """Whether the undo is declared to leave the effect in place, as that of an email is.

    A refund can also commute and leave a residue, but it takes the id that its call has returned, or is verified.
    """
    undo = contract.undo
    if undo is None or not (undo.commutes and undo.residue) or contract.verify is not None:
        return False
    return not undo_reads_output(contract)


def undo_reads_output(contract: Contract) -> bool:
    """Whether an argument of the undo comes from the call's result."""
    arguments = contract.undo.arguments.values() if contract.undo else ()
    return any(find_reads(contract, text).output for text in arguments)


def may_change_id(later: Contract, tool_name: str) -> bool:
    """Whether a later call's undo may give a tool's record a new id. A name's first part tells its service."""
    services = {name.partition(".")[0] for name in (later.tool_name, tool_name) if "." in name}
    if later.undo is None or len(services) > 1:
        return False
    may_recreate = later.restores == PLAIN or later.writes == "`null`"
    return may_recreate and not (later.undo.deletes_data or stays_after_undo(later))


def is_restorable(contract: Contract | None) -> bool:
    """Whether the undo puts back what the call replaced, from a before-image in the ledger or in PostgreSQL."""
    if contract is None or contract.undo is None or NO_BEFORE_IMAGE in contract.attributes:
        return False
    if not contract.captures:  # no other contract has a before-image then, whatever it declares
        return contract.restores == HANDLER and contract.tool_name == POSTGRES_TRANSACTION
    if contract.restores in (COMPARE, HANDLER) or contract.effect is Effect.REVERSIBLE:
        return True
    return any(find_reads(contract, text).captured for text in contract.undo.arguments.values())


class Reads(NamedTuple):
    """Whether an expression takes its value from the `input`, and whether it reads the `output` or `captured`."""

    input: bool
    output: bool
    captured: bool


@lru_cache(maxsize=10_000)
def guess_reads(text: str) -> Reads:
    """Judge an expression by its words, as releases up to 0.4.0 did. Their events must replay alike."""
    return Reads(text.startswith("input"), "output" in text, "captured" in text)


def find_reads(contract: Contract, text: str) -> Reads:
    """Return what one of a contract's expressions reads. The contract states it wherever the guess is wrong."""
    stated = contract.attributes.get(READS + text)
    return guess_reads(text) if stated is None else Reads(*(root in stated.split() for root in Reads._fields))


def does_calls_later(contract: Contract) -> bool:
    """Return whether the tool declares that its service may accept a call (202) and process it later."""
    return contract.call.answers_later or contract.accepted_when != ""


def lane_of(contract: Contract) -> str:
    """Return the lane of the tool's undo or, if it has none, its `LANE` or its name up to the first dot."""
    if contract.undo is not None:
        return contract.undo.lane
    return contract.attributes.get(LANE) or contract.tool_name.partition(".")[0]
