"""Simulated external services of every kind, and the record of what was done to them.

This module knows nothing of amends' state. The oracle reads `World.effects`, which no component can see.
"""

from __future__ import annotations

import math
from collections import Counter, defaultdict
from collections.abc import Callable
from dataclasses import dataclass, field, replace
from enum import Enum
from functools import lru_cache
from types import SimpleNamespace
from typing import Any

from amends.schemas.attributes.undos import ASSUMES_NATURAL
from amends.schemas.contract import (
    COMPARE,
    PLAIN,
    CallTerms,
    Contract,
    Effect,
    Idempotency,
    ProbeTerms,
    UndoTerms,
    VerifyTerms,
)
from amends.schemas.rules.retries import PROBE_ATTEMPTS, UNDO_ATTEMPTS
from amends.schemas.serialization.codec import encode
from amends.tools.definition.accepted_undos import with_landing_time
from amends.tools.definition.handlers import qualified_name

BY_HAND = "by hand"
LAPSED = "by its service"
BY_AGENT = "by the agent itself"
SETTLE_MS = 1_000
CALL_LEASE_MS = 4_000
UNDO_LEASE_MS = 3_000
LATER_MS = 6_000
"""The longest time that a service needs for a request that it has accepted (202)."""
ACCEPTED_MS = 8_000
APPROVAL_MS = 6_000
NEXT_PAYMENTS_FROM = 9_000
"""The number of the first effect that a user makes outside amends."""
FIRST_TRIES_FROM = 8_000
DEFAULT_KEY_TTL_MS = 24 * 3_600_000


class Declined(Exception):  # noqa: N818 - the declared refusal of every tool here
    """The service reports that it did nothing."""


class AlreadyExists(Declined):
    """The service refuses a client's retry, because its first try has landed."""


@dataclass(frozen=True, slots=True)
class Kind:
    """A service's capabilities, and the source of its undo's arguments."""

    call: Idempotency
    undo: Idempotency
    verify: bool = False
    probe: bool = False
    from_input: bool = False  # the undo needs no output
    keeps_refusals: bool = False  # it stores a rejection under the idempotency key, as Stripe does
    lane: str = "default"
    key_ttl_ms: int | None = None  # the lifetime of call and undo keys; None is unlimited
    irreversible: bool = False
    window_ms: int | None = None  # how long a call can be undone
    lags: bool = False  # reads always lag behind writes
    compares: bool = False  # it sets a register that other writers also set
    later: bool = False  # it accepts a call (202), executes or drops it later, and sends a callback
    undo_later: bool = False  # it treats undos in the same way
    hides_pending: bool = False  # it reports a pending undo as "still there"; its tool declares deferred undos
    approval: bool = False  # an operator approves each call
    retry_within_ms: int | None = None  # how long an undo is retried after its first failure
    call_lands_late: bool = False  # an unanswered call may land long after `settle_ms`
    undo_lands_late: bool = False  # so may an undo, whose contract therefore declares no `settles_in`
    probes_by_arguments: bool = False  # its probe shows no key, and also finds the user's next payment
    settle_ms: int = SETTLE_MS  # of the call
    has_default_attempts: bool = False  # so its undo and probe outlast an outage
    check_lag_ms: int = 0  # how long `verify` takes to show an undo that has reported success
    recreates: bool = False  # the call deletes a record, and each restore creates a copy under a new id

    @property
    def name(self) -> str:
        words = [f"call={self.call}", f"undo={self.undo}"]
        flags: tuple[str, ...] = (
            "verify",
            "probe",
            "from_input",
            "keeps_refusals",
            "irreversible",
            "window_ms",
            "lags",
        )
        flags += ("lags", "compares", "later", "undo_later", "approval", "key_ttl_ms", "retry_within_ms")
        words += [word for word in flags if getattr(self, word)]
        return ",".join(words)


KEY, NATURAL, NEITHER = Idempotency.KEY, Idempotency.NATURAL, Idempotency.NEITHER

KINDS: tuple[Kind, ...] = (
    Kind(KEY, KEY, keeps_refusals=True),
    Kind(KEY, KEY, from_input=True),
    Kind(KEY, NEITHER, probe=True),
    Kind(KEY, NEITHER, verify=True, from_input=True),
    Kind(NATURAL, NATURAL, from_input=True),
    Kind(NATURAL, NATURAL, verify=True, from_input=True, probe=True),
    Kind(NATURAL, KEY, from_input=True),
    Kind(NEITHER, KEY, probe=True, keeps_refusals=True),
    Kind(NEITHER, NATURAL, probe=True),
    Kind(NEITHER, NEITHER, verify=True, probe=True),
    Kind(NEITHER, NEITHER, probe=True),
    Kind(NEITHER, NEITHER),
    Kind(KEY, NATURAL, probe=True, verify=True),
)
"""The basic services. A call or undo takes a key, is naturally idempotent, can only be queried, or is none of these."""

COMPLETE_KINDS = tuple(
    replace(kind, has_default_attempts=True, verify=kind.verify or kind.keeps_refusals)
    for kind in KINDS
    if kind.probe and (kind.undo is not NEITHER or kind.verify)
)
"""The basic services at which amends can find out every unknown outcome, of a call and of its undo."""

SPECIAL_KINDS: tuple[Kind, ...] = (
    Kind(NATURAL, NATURAL, from_input=True, compares=True),
    Kind(NATURAL, NATURAL, from_input=True, compares=True, probe=True, lags=True),
    Kind(KEY, KEY, irreversible=True, probe=True),
    Kind(NEITHER, KEY, irreversible=True),
    Kind(KEY, KEY, key_ttl_ms=9_000),
    Kind(KEY, KEY, key_ttl_ms=9_000, from_input=True, probe=True),
    Kind(KEY, NATURAL, key_ttl_ms=15_000, from_input=True, keeps_refusals=True),
    Kind(KEY, KEY, window_ms=4_000),
    Kind(NEITHER, NEITHER, probe=True, verify=True, window_ms=12_000, lags=True),
    Kind(KEY, NEITHER, verify=True, probe=True, lags=True),
    Kind(NEITHER, NATURAL, probe=True, verify=True, lags=True),
)
"""Services with expiring keys, undo windows, shared registers, irreversible calls or lagging reads."""


DEFERRED_KINDS: tuple[Kind, ...] = (
    Kind(KEY, KEY, probe=True, later=True),
    Kind(NEITHER, KEY, probe=True, later=True, undo_later=True),
    Kind(NATURAL, NATURAL, from_input=True, probe=True, later=True, verify=True),
    Kind(KEY, KEY, from_input=True, later=True),
    Kind(KEY, NEITHER, verify=True, from_input=True, undo_later=True),
    Kind(NEITHER, NEITHER, probe=True, verify=True, undo_later=True),
    Kind(NATURAL, NATURAL, from_input=True, verify=True, undo_later=True),
)
"""Services that accept a request and execute it later.

If the 202 is lost, amends does not know that the request is pending. Each service therefore takes a key or reports
pending work. Otherwise `settle_ms` would have to cover the whole delay.
"""

APPROVAL_KINDS: tuple[Kind, ...] = (
    Kind(KEY, KEY, approval=True),
    Kind(NEITHER, NATURAL, probe=True, approval=True),
    Kind(KEY, KEY, irreversible=True, probe=True, approval=True),
)
"""Calls that an operator approves first."""

PIVOT_KINDS: tuple[Kind, ...] = (
    Kind(KEY, KEY, irreversible=True, probe=True),
    Kind(KEY, KEY, irreversible=True),
    Kind(NEITHER, KEY, irreversible=True, probe=True),
    Kind(NEITHER, KEY, irreversible=True),
)
"""Irreversible calls, after which a workflow may have to be finished instead of rolled back."""


@dataclass(frozen=True, slots=True)
class ToolExtras:
    """What a tool declares in addition to its service's capabilities."""

    failed_calls_max: int | None = None
    covers: tuple[str, ...] = ()  # this tool's undo also reverts the dependent calls of those tools
    agent_tool: str = ""  # the tool with which an agent undoes the call itself
    resources: tuple[str, ...] | None = None  # replaces the declaration of its account
    has_short_ids: bool = False  # its service numbers the effects from 1
    status: str = ""  # an argument that looks like an id, but names nothing
    has_defaults: bool = False  # it leaves `key_ttl` and `guards` to the library


NO_EXTRAS = ToolExtras()


@lru_cache(65_536)
def _declared(tool: str, kind: Kind, account: str, extras: ToolExtras) -> tuple[Contract, bytes]:
    contract = replace(contract_of(tool, kind, account), failed_calls_max=extras.failed_calls_max)
    if extras.resources is not None:
        contract = replace(contract, resources=extras.resources)
    is_undone_by_id = extras.covers or extras.agent_tool or extras.resources
    if contract.undo is not None and is_undone_by_id:
        arguments = {"id": "output.id"} if extras.agent_tool or not kind.from_input else contract.undo.arguments
        undo = replace(contract.undo, covers=extras.covers, agent_tool=extras.agent_tool, arguments=arguments)
        contract = replace(contract, undo=undo)
    if kind.recreates:  # as `.restore` declares it
        assert contract.undo is not None
        undo = replace(contract.undo, idempotency=NATURAL)
        attributes = {ASSUMES_NATURAL: "yes"}
        contract = replace(contract, undo=undo, captures=True, restores=COMPARE, writes="`null`", attributes=attributes)
    if extras.has_defaults:
        contract = _with_defaults(contract)
    contract = with_landing_time(contract, declares_settles_in=not kind.undo_lands_late)
    return contract, encode(contract)


def _with_defaults(contract: Contract) -> Contract:
    """Rely on a key for a day, and let `verify` guard an undo that is not safe to repeat."""
    call, undo, verify = contract.call, contract.undo, contract.verify
    if call.idempotency is KEY:
        call = replace(call, key_ttl_ms=call.key_ttl_ms or DEFAULT_KEY_TTL_MS)
    if undo is not None and undo.idempotency is KEY:
        undo = replace(undo, key_ttl_ms=undo.key_ttl_ms or DEFAULT_KEY_TTL_MS)
    if undo is not None and verify is not None:
        verify = replace(verify, guards=undo.idempotency is not NATURAL)
    return replace(contract, call=call, undo=undo, verify=verify)


def contract_of(tool: str, kind: Kind, account: str = "") -> Contract:
    probes_max = PROBE_ATTEMPTS if kind.has_default_attempts else 4
    return Contract(
        tool,
        Effect.IRREVERSIBLE if kind.irreversible else Effect.COMPENSABLE,
        call=CallTerms(kind.call, kind.key_ttl_ms, CALL_LEASE_MS, kind.settle_ms, accepted_ms=ACCEPTED_MS),
        undo=None if kind.irreversible else _undo_of(tool, kind),
        probe=ProbeTerms(tool, lease_ms=2_000, attempts_max=probes_max, backoff_ms=300, backoff_cap_ms=2_000)
        if kind.probe
        else None,
        verify=VerifyTerms(tool) if kind.verify else None,
        refused_by=(qualified_name(Declined),),
        resources=("input.account",) if account else (),
        approval_ms=APPROVAL_MS if kind.approval else None,
        accepted_when="output.status == 'pending'" if kind.later else "",
        captures=kind.compares,
        restores=COMPARE if kind.compares else PLAIN,
        writes="{value: output.id}" if kind.compares else "",
    )


def _undo_of(tool: str, kind: Kind) -> UndoTerms:
    arguments = {"subject": "input.subject"} if kind.from_input else {"number": "output.number"}
    if kind.compares:
        arguments |= {"value": "captured.value"}
    return UndoTerms(
        tool,
        kind.lane,
        arguments=arguments,
        idempotency=kind.undo,
        key_ttl_ms=kind.key_ttl_ms,
        lease_ms=UNDO_LEASE_MS,
        settle_ms=SETTLE_MS,
        attempts_max=UNDO_ATTEMPTS if kind.has_default_attempts else 4,
        backoff_ms=200,
        backoff_cap_ms=120_000 if kind.undo_lands_late else 2_000,  # ten minutes of quick polls would slow the run
        window_ms=kind.window_ms,
        accepted_ms=ACCEPTED_MS,
        commutes=kind.undo is NATURAL and not kind.verify and not kind.compares,
        retry_within_ms=kind.retry_within_ms,
        answers_later=kind.hides_pending,
    )


@dataclass(slots=True)
class Tool:
    """One tool of one workflow's agent."""

    name: str
    kind: Kind
    account: str = ""  # the resource that it changes, and normally declares
    extras: ToolExtras = NO_EXTRAS
    contract: Contract = field(init=False)
    contract_bytes: bytes = field(init=False)
    capture: Any = None  # a placeholder, because the agent process reads the register itself

    def __post_init__(self) -> None:
        if self.kind.irreversible:  # without an undo, only the name can select the lane
            self.name = f"{self.kind.lane}.{self.name}"
        self.contract, self.contract_bytes = _declared(self.name, self.kind, self.account, self.extras)
        if self.kind.compares or self.kind.recreates:
            self.capture = SimpleNamespace(shape=SimpleNamespace(hints={}), predicts=None, written_argument=None)


@dataclass(slots=True)
class AppliedUndo:
    """An undo that a service executed."""

    at_ms: int
    key: str
    by: str
    of: int = -1  # the effect whose undo covered this one
    repeat_key: str = ""  # the key of the repeated write whose before-image it restored
    restored: str = ""  # the value that it has put back into a register


@dataclass(slots=True)
class AppliedEffect:
    """An effect at a service. `reference` is the call's idempotency key, even if the service ignores keys."""

    number: int
    tool: str
    subject: str
    reference: str
    attempt: str
    landed_at_ms: int
    account: str = ""
    names: tuple[str, ...] = ()  # ids of the effects that it depends on
    register: str = ""
    overwrote: str = ""  # the register's value before it
    undid: int = -1  # the effect that an agent undid with this one
    undone: list[AppliedUndo] = field(default_factory=list)
    replaced_at_ms: int | None = None  # when a late repeat of an older effect wrote its value over this one's
    repeat_keys: dict[str, str] = field(default_factory=dict)  # of later calls that set it again, by overwritten value
    has_short_id: bool = False
    can_be_undone_twice: bool = False

    def __str__(self) -> str:
        return f"effect {self.number} of {self.tool}"

    @property
    def id(self) -> str:
        if self.has_short_id:
            return str(self.number + 1)
        return f"deed-{self.number:04d}"  # this id is in the ledger, so changing it changes every run's records

    @property
    def call(self) -> str:
        """The workflow and call that made the effect, without the epoch."""
        return self.subject.partition("@")[0]

    @property
    def output(self) -> dict[str, object]:
        """The service's response."""
        return {"number": self.number, "id": self.id}

    @property
    def remains(self) -> bool:
        return self.gone_at_ms is None

    @property
    def gone_at_ms(self) -> int | None:
        """When the effect was first undone or overwritten, if it was."""
        ends = [done.at_ms for done in self.undone[:1]]
        return min(ends if self.replaced_at_ms is None else [*ends, self.replaced_at_ms], default=None)


class ServiceReply(Enum):
    DONE = "done"
    NOTHING = "nothing there"
    REFUSED = "refused"


@dataclass(frozen=True, slots=True)
class Written:
    """A value written to a register."""

    at_ms: int
    value: str


class World:
    """All simulated services. A request takes effect at the moment that a method is called."""

    def __init__(self) -> None:
        self.effects: list[AppliedEffect] = []
        self.overwritten: list[str] = []  # undos that overwrote a newer value that they could see
        self.other_writes_ms: dict[str, int] = {}  # by value, when a concurrent writer has set it
        self.on_set: Callable[[str], None] = lambda register: None
        self.asked: dict[str, dict[str, object]] = {}  # undo key -> the arguments of its first request
        self.key_conflicts: list[str] = []  # keys that were reused with other arguments
        self._calls: dict[
            str, tuple[AppliedEffect | None, int]
        ] = {}  # call key -> (effect, time); None is a stored rejection
        self._undos: dict[str, tuple[ServiceReply, int]] = {}  # undo key -> (reply, time)
        self._registers: dict[str, Written] = {}
        self.named_ids: dict[str, set[str]] = defaultdict(set)  # call key -> the ids in its arguments, sent or not
        self.resources: dict[str, set[str]] = defaultdict(set)  # call key -> the values of its declared resources
        self.pending: Counter[str] = Counter()  # call key -> accepted requests that are still pending
        self.undoing: dict[int, list[str]] = defaultdict(list)  # effect -> owners of its pending undos
        self.reached: set[tuple[str, str]] = set()  # (delivery, step) of undos that contacted a service
        self.late_senders: set[str] = set()  # the attempts whose requests land later than their contracts say
        self.next_payments: dict[int, AppliedEffect] = {}  # by number; `reference` is the key of the repeated call
        self.first_tries: dict[str, AppliedEffect] = {}  # by call key; only a probe can tell amends of them
        self.run_to_end: set[str] = set()  # the keys of the calls whose tool has run without being cut off
        self.rows: set[tuple[str, str]] = set()  # the workflow id and the tool of each committed row
        self.committed_ms: dict[str, int] = {}  # by call key, when a row of the call was last committed
        self._mistaken: set[str] = set()  # the keys of the calls whose probes have returned a next payment
        self._hidden: set[int] = set()
        self._looked: dict[str, int] = {}  # owner of an undo -> when it last read the register

    def note_arguments(self, key: str, tool: Tool, given: dict[str, Any]) -> None:
        """Note the names by which a call can rely on an earlier one."""
        self.named_ids[key].update(given.get("on", ()), [given["takes_back"]] if "takes_back" in given else ())
        self.resources[key].update(given[each.removeprefix("input.")] for each in tool.contract.resources)

    def call(
        self, tool: Tool, given: dict[str, Any], key: str, attempt: str, now_ms: int, *, refuse: bool
    ) -> AppliedEffect | None:
        """Execute a call and return its effect, or None if it is rejected."""
        kind, subject = tool.kind, str(given["subject"])
        known = self._calls.get(key)
        if kind.call is KEY and known is not None and _remembered(kind, known[1], now_ms):
            return known[0]
        if kind.call is NATURAL:
            there = self._find(tool, subject)
            if there is not None and not there.undone:
                if kind.compares and not refuse:
                    if key != there.reference and (old := self.read(there.register)) not in (there.id, there.overwrote):
                        there.repeat_keys[old] = key
                    self._set_again(register_of(given), there, now_ms)
                return None if kind.compares and refuse else there
        if refuse:
            if kind.call is KEY and kind.keeps_refusals:
                self._calls[key] = (None, now_ms)
            return None
        names = tuple(given.get("on", ()))
        effect = AppliedEffect(
            len(self.effects), tool.name, subject, key, attempt, now_ms, str(given.get("account", "")), names
        )
        effect.has_short_id = tool.extras.has_short_ids
        effect.can_be_undone_twice = kind.undo is not NATURAL
        if "takes_back" in given and not self._apply_agent_undo(effect, given["takes_back"], tool.extras.covers):
            return None
        self.effects.append(effect)
        if attempt in self.late_senders and key in self._mistaken:
            self._hidden.add(effect.number)
        self._calls[key] = (effect, now_ms)
        if kind.compares:
            effect.register = register_of(given)
            effect.overwrote = self.read(effect.register)
            self._registers[effect.register] = Written(now_ms, effect.id)
            self.on_set(effect.register)
        return effect

    def undo(
        self, tool: Tool, arguments: dict[str, object], key: str, by: str, now_ms: int, *, refuse: bool
    ) -> ServiceReply:
        """Execute an undo, with the idempotency of this kind of service."""
        if self.asked.setdefault(key, arguments) != arguments:
            self.key_conflicts.append(
                f"{tool.name} received key {key} with {arguments}, but first with {self.asked[key]}"
            )
        kind = tool.kind
        known = self._undos.get(key)
        if kind.undo is KEY and known is not None and _remembered(kind, known[1], now_ms):
            return known[0]
        effect = self.target(tool, arguments)
        if refuse:
            if kind.undo is KEY and kind.keeps_refusals:
                self._undos[key] = (ServiceReply.REFUSED, now_ms)
            return ServiceReply.REFUSED
        if effect is None or (kind.undo is NATURAL and not effect.remains):
            return ServiceReply.NOTHING
        if kind.compares:
            self._put_back(effect, str(arguments["value"]), by, now_ms)
        value = str(arguments.get("value"))
        repeat_key = effect.repeat_keys.get(value, "")
        effect.undone.append(AppliedUndo(now_ms, key, by, repeat_key=repeat_key, restored=value))
        self._undo_covered(tool.extras.covers, effect, effect.undone[-1])
        self._undos[key] = (ServiceReply.DONE, now_ms)
        return ServiceReply.DONE

    def _undo_covered(self, covers: tuple[str, ...], effect: AppliedEffect, done: AppliedUndo) -> None:
        for other in self.effects if covers else ():
            if other.tool in covers and effect.id in other.names and other.remains:
                other.undone.append(replace(done, of=effect.number))

    def _apply_agent_undo(self, effect: AppliedEffect, taken_id: str, covers: tuple[str, ...]) -> bool:
        """Apply an agent's own undo, including the effects that it covers. Return False if it is refused.

        As a payment service would, this carries out a late refund although amends has made its own meanwhile.
        """
        taken = next((other for other in self.effects if other.id == taken_id), None)
        if taken is None or not (taken.remains or self._was_overtaken(effect, taken)):
            return False
        taken.undone.append(AppliedUndo(effect.landed_at_ms, BY_AGENT, effect.attempt))
        self._undo_covered(covers, taken, taken.undone[-1])
        effect.undid = taken.number
        return True

    def _was_overtaken(self, refund: AppliedEffect, taken: AppliedEffect) -> bool:
        is_by_amends = all(done.key not in (BY_AGENT, BY_HAND) for done in taken.undone)
        return refund.attempt in self.late_senders and taken.can_be_undone_twice and is_by_amends

    def undo_by_hand(self, tool: Tool, effect: AppliedEffect, by: str, now_ms: int) -> None:
        """Record that an operator undid an effect manually, with the effects that its undo covers."""
        effect.undone.append(AppliedUndo(now_ms, BY_HAND, by))
        self._undo_covered(tool.extras.covers, effect, effect.undone[-1])

    def target(self, tool: Tool, arguments: dict[str, object]) -> AppliedEffect | None:
        """Return the effect that an undo with these arguments refers to."""
        unseen = (*self.next_payments.values(), *self.first_tries.values())
        if "id" in arguments:
            return next((effect for effect in (*self.effects, *unseen) if effect.id == arguments["id"]), None)
        if "number" in arguments:
            number = arguments["number"]
            assert isinstance(number, int)
            return next((each for each in unseen if each.number == number), None) or self.effects[number]
        return self._find(tool, str(arguments["subject"]))

    def happened(self, key: str, shown_before_ms: int) -> AppliedEffect | None:
        """Return the effect of the call with this key, if it had landed by that time."""
        return next((d for d in self.effects if d.reference == key and d.landed_at_ms <= shown_before_ms), None)

    def is_gone(self, tool: Tool, arguments: dict[str, object], shown_before_ms: int) -> bool:
        """Whether the effect never existed, or had been undone by that time."""
        effect = self.target(tool, arguments)
        return effect is None or (bool(effect.undone) and effect.undone[0].at_ms <= shown_before_ms)

    def knows_call(self, tool: Tool, key: str, now_ms: int) -> bool:
        """Whether the service would answer a call with the effect that it has already made for it."""
        effect, at_ms = self._calls.get(key, (None, 0))
        if effect is None or tool.kind.call is NEITHER:
            return False
        return _remembered(tool.kind, at_ms, now_ms) if tool.kind.call is KEY else effect.remains

    def land_first_try(self, tool: Tool, key: str, attempt: str, now_ms: int) -> AppliedEffect:
        """Make the effect of a try whose answer the tool's client hides by trying again."""
        number = FIRST_TRIES_FROM + len(self.first_tries)
        return self.first_tries.setdefault(key, AppliedEffect(number, tool.name, "", key, attempt, now_ms))

    # --- the user's next payments -----------------------------------------------------------------------------------

    def pay_again(self, tool: Tool, key: str, now_ms: int) -> AppliedEffect:
        """Make an effect for the user that has the same arguments as the call with this key."""
        number = NEXT_PAYMENTS_FROM + len(self.next_payments)
        self.next_payments[number] = AppliedEffect(number, tool.name, "", key, "user", now_ms)
        return self.next_payments[number]

    def find_next_payment(self, key: str) -> AppliedEffect | None:
        """Return the payment that a search by arguments mistakes for the effect of the call with this key."""
        payment = next((each for each in self.next_payments.values() if each.reference == key), None)
        if payment is not None:
            self._mistaken.add(key)
        return payment

    def list_stand_ins(self) -> list[str]:
        """Return the keys of the calls for which a probe can have found something that is not among `effects`.

        That is a client's first try, or a next payment that a probe has returned. The latter is a stated limit of a
        probe that searches by arguments.
        """
        return [*self.first_tries, *self._mistaken]

    def is_hidden(self, effect: AppliedEffect) -> bool:
        """Whether a late effect is outside assumption A1, because its probe had returned the user's next payment."""
        return effect.number in self._hidden

    # --- registers --------------------------------------------------------------------------------------------------

    def read(self, register: str) -> str:
        written = self._registers.get(register)
        return written.value if written is not None else "nothing"

    def was_restored_past(self, effect: AppliedEffect, at_ms: float = math.inf) -> bool:
        """Whether the undo of the write that overwrote this one has restored the value from before both."""
        undos = (done for each in self.effects if each.overwrote == effect.id for done in each.undone)
        restores = (done for done in undos if done.at_ms <= at_ms and done.restored == effect.overwrote)
        return any(self._read_beneath_calls(effect.register, done.at_ms) == effect.overwrote for done in restores)

    def was_restored_past_newer_value(self, effect: AppliedEffect, sent_ms: int) -> bool:
        """Whether a queued write has landed on a newer call's value, and another's undo has then removed both."""
        if effect.attempt not in self.late_senders or self.read(effect.register) == effect.id:
            return False
        newer = (each for each in self.effects if each.register == effect.register and each.landed_at_ms > sent_ms)
        first = next(newer, effect)
        undos = (done for each in self.effects if each.overwrote == effect.id for done in each.undone)
        return first is not effect and any(done.restored == first.overwrote for done in undos)

    def _read_beneath_calls(self, register: str, since_ms: int) -> str:
        """Return the value that a register would hold without the calls that have set it after this time."""
        value = self.read(register)
        for effect in reversed(self.effects):
            if effect.id == value and effect.landed_at_ms > since_ms:
                value = effect.overwrote
        return value

    def look(self, register: str, by: str, now_ms: int) -> str:
        """Read a register before an undo of it."""
        self._looked[by] = now_ms
        return self.read(register)

    def write_other(self, register: str, value: str, now_ms: int) -> None:
        """Set a register as a concurrent writer."""
        self.other_writes_ms[value] = now_ms
        self._registers[register] = Written(now_ms, value)

    def _set_again(self, register: str, effect: AppliedEffect, now_ms: int) -> None:
        """Apply a repeated write, and mark the effects that it overwrites as replaced, not undone.

        Such a write is declared idempotent, which holds only if nothing else wrote to the register in between.
        """
        value = self.read(register)
        for other in self.effects:
            is_later = other.register == register and other.number > effect.number  # even if overwritten since
            if other.remains and (is_later or other.id == value):
                other.replaced_at_ms = now_ms
        effect.replaced_at_ms = None
        self._registers[register] = Written(now_ms, effect.id)

    def _put_back(self, effect: AppliedEffect, value: str, by: str, now_ms: int) -> None:
        there = self._registers[effect.register]
        seen = there.at_ms <= self._looked.get(by, now_ms)
        if there.value not in (effect.id, value) and seen:
            self.overwritten.append(
                f"{by} overwrote {there.value} in {effect.register}, which effect {effect.number} had not written"
            )
        self._registers[effect.register] = Written(now_ms, value)

    def _find(self, tool: Tool, subject: str) -> AppliedEffect | None:
        found = (d for d in reversed(self.effects) if d.tool == tool.name and d.subject == subject)
        return next(found, None)


def register_of(given: dict[str, Any]) -> str:
    """Return which register a call sets: its account's, or its own."""
    subject = str(given["subject"])
    return f"{subject.partition('/')[0]}/{given['account']}" if given.get("account") else subject


def _remembered(kind: Kind, first_ms: int, now_ms: int) -> bool:
    return kind.key_ttl_ms is None or now_ms < first_ms + kind.key_ttl_ms
