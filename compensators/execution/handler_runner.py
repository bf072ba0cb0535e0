"""Run handlers: coroutines in the event loop, and synchronous functions and requests in the process pool.

Handlers receive only data from the ledger: the arguments in the command and, if they ask for it, the recorded step.
"""

from __future__ import annotations

import asyncio
import dataclasses
import logging
from collections.abc import Awaitable, Callable, Mapping
from concurrent.futures import Future
from functools import partial
from typing import Any, Protocol, cast

from msgspec import Struct, field
from msgspec.structs import replace

from amends.common.monitoring.tracing import current_traceparent
from amends.compensators.clock import lease_clock_ms
from amends.compensators.core.effects import (
    AskProbe,
    AskVerify,
    CallAnswer,
    CallForward,
    CallUndo,
    Compare,
    Comparison,
    Inconclusive,
    IsStillThere,
    IsUndone,
    MatchesAfterImage,
    MatchesBeforeImage,
    MatchesNeitherImage,
    NotDeployed,
    ProbeAnswer,
    Refused,
    Succeeded,
    Uncertain,
    VerifyAnswer,
)
from amends.compensators.core.handler_inventory import role_of_probe
from amends.compensators.core.handler_results import (
    Answer,
    exception_to_failure,
    in_use_failure,
    not_begun,
    not_deployed,
    recheck_answer,
)
from amends.compensators.declarative.allowed_requests import AllowedRequests, why_not_resent
from amends.compensators.declarative.connections import Connection, connection_for
from amends.compensators.execution.decryption import Decrypter, NotDecrypted, redact_answer
from amends.compensators.execution.handler_input import Invocation
from amends.compensators.execution.invocation import decode_undo_arguments, invoke_in_loop, is_asynchronous
from amends.compensators.execution.process_pool import ProcessPool
from amends.compensators.execution.thread_tracking import TrackingExecutor, tracking_context, wait_for_threads
from amends.compensators.execution.watchdog import LoopWatchdog
from amends.schemas.attributes.undo_requests import (
    CULPRIT,
    DRY_AFTER,
    DRY_ROLE,
    FINDING,
    INTENT_OFFSET,
    RESEND_UNDO_FOR,
)
from amends.schemas.attributes.undos import AFTER_UNDO, VERIFY_ARGUMENTS
from amends.schemas.attributes.workflows import TENANT
from amends.schemas.contract import GUARDED_UNDO, PYTHON, Contract
from amends.schemas.facts import CHANGED_SINCE, Decision, Failure, Resolution, StepEvent
from amends.schemas.keys import forward_key
from amends.schemas.payload.codec import SecretDigest, UnreadablePayload, encode_payload, lacks_undo_value
from amends.schemas.payload.encrypted import EncryptionContext, encrypted_among, encrypted_parameters
from amends.schemas.payload.placeholders import EDITED_AT, Reference
from amends.schemas.rules.undo_requests import CHANGED, CLEAR, DEPLOYMENT, FINAL, UNCHECKED, DryCheck
from amends.schemas.serialization.codec import decode_as
from amends.tools.arguments.expressions import follow_references
from amends.tools.arguments.secrets import secret_strings
from amends.tools.calling.transaction_guards import GUARDS
from amends.tools.definition.handlers import Role
from amends.tools.errors import ArgumentsDoNotFit, CannotResend, NoHandler
from amends.tools.registry import HandlerRegistry
from amends.tools.runner import RunningStep
from amends.tools.step import Step, step_from_events

log = logging.getLogger(__name__)

REQUEST_NOT_ALLOWED = "amends.RequestNotAllowed"

_OF_THE_INPUT = (Role.FORWARD, Role.CAPTURE)
_OF_THE_STEP = (*_OF_THE_INPUT, Role.PROBE)


class StepGone(Exception):  # noqa: N818 - named after the condition
    """The step is no longer in the ledger or cannot be decoded. This is permanent."""


class StepOutOfReach(Exception):  # noqa: N818 - named after the condition
    """The ledger is temporarily unreachable."""


class PastStep(Struct, frozen=True):
    """A step as recorded in the ledger, with its contract and the encrypted secrets that its undo needs."""

    step: Step
    contract: bytes | None
    encrypted: Mapping[str, str] = field(default_factory=dict)
    undo_arguments: bytes | None = None  # of the event that was read as its outcome


def build_past_step(started: StepEvent, outcome: StepEvent | Resolution | None, key: str) -> PastStep:
    """Build a `PastStep` from a step's STARTED and outcome events. Raises UnreadablePayload."""
    attributes = {**started.attributes, **(outcome.attributes if outcome is not None else {})}
    step = step_from_events(started, outcome, key=key)
    return PastStep(step, started.contract, encrypted_among(attributes), (outcome or started).undo_arguments)


class StepSource(Protocol):
    async def past_step(self, started_offset: int, outcome_offset: int, key: str) -> PastStep:
        """Return the step. Raises StepGone, StepOutOfReach."""
        ...


class _HandlerRequest(Struct, frozen=True):
    """A request to run one handler. `begin_by_ms` and `end_by_ms` are lease clock times."""

    role: Role
    name: str
    kind: str
    step_running: RunningStep
    arguments: bytes | None
    offsets: tuple[int, int]  # of the STARTED event and the outcome
    step_key: Callable[[], str]  # computed lazily, because few handlers need this digest
    begin_by_ms: int
    end_by_ms: int


class Handlers:
    """Performs the effects that call handlers.

    Use it from one event loop. It replaces that loop's default executor (see `thread_tracking.py`).

    Args:
        pool: The process pool. Without one, a synchronous handler counts as not deployed.
        decrypter: The private keys. Without them, a handler that needs a secret counts as not deployed.
        connections: The connections for HTTP and MCP handlers.
        allowed: The only HTTP and MCP requests that may be sent, or None for any.
        checks_resends: Re-send a call only if the tool's own contract allows it, whatever the ledger's says.
        run: In a test, it runs each handler instead of the pool and the loop. It is told whether that is a coroutine.
    """

    def __init__(
        self,
        tools: HandlerRegistry,
        pool: ProcessPool | None,
        watchdog: LoopWatchdog,
        decrypter: Decrypter | None = None,
        connections: Mapping[str, Connection] | None = None,
        *,
        allowed: AllowedRequests | None = None,
        checks_resends: bool = False,
        run: Callable[[Invocation, bool], Awaitable[Answer]] | None = None,
    ) -> None:
        self._run = run or self._start
        self._allowed = allowed
        self._checks_resends = checks_resends
        self._connections = connections or {}
        self._decrypter = decrypter or Decrypter()
        self._tools = tools
        self._pool = pool
        self._watchdog = watchdog
        self._notes_threads = False

    async def call_undo(self, effect: CallUndo, source: StepSource) -> CallAnswer:
        now_ms = lease_clock_ms()
        begin_by_ms = now_ms + effect.begin_within_ms
        end_by_ms = now_ms + effect.end_within_ms
        asked = _about_undo(effect, Role.UNDO, effect.entry.handler, begin_by_ms, end_by_ms, effect.owner)
        if effect.following:
            reads = (source.past_step(it.started_offset, it.outcome_offset, it.key) for it in effect.following)
            try:
                steps = tuple(past.step for past in await asyncio.gather(*reads))
            except (StepGone, StepOutOfReach) as error:
                return Refused(exception_to_failure(error))
            asked = replace(asked, step_running=dataclasses.replace(asked.step_running, _following=steps))
        return cast("CallAnswer", await self._ask(asked, source))

    async def ask_verify(self, effect: AskVerify, source: StepSource) -> VerifyAnswer:
        end_by_ms = lease_clock_ms() + effect.end_within_ms
        asked = _about_undo(effect, Role.VERIFY, effect.entry.verify or effect.entry.handler, end_by_ms, end_by_ms)
        return cast("VerifyAnswer", await self._ask(asked, source))

    async def compare(self, effect: Compare, source: StepSource) -> Comparison:
        end_by_ms = lease_clock_ms() + effect.end_within_ms
        # A capture that is a request uses the connection of its undo.
        name = effect.entry.tool_name if effect.entry.kind == PYTHON else effect.entry.handler
        return cast(
            "Comparison", await self._ask(_about_undo(effect, Role.CAPTURE, name, end_by_ms, end_by_ms), source)
        )

    async def ask_probe(self, effect: AskProbe, source: StepSource) -> ProbeAnswer:
        command = effect.command
        end_by_ms = lease_clock_ms() + command.lease_ms
        running = RunningStep(command.workflow_id, command.step_id, "", command.key, command.tool_name)
        offsets = (command.started_offset, command.outcome_offset)
        role = role_of_probe(command)
        arguments = command.attributes.get(VERIFY_ARGUMENTS, "").encode()
        call_key = forward_key(command.step_id) if arguments else command.key
        asked = _HandlerRequest(
            role, command.handler, command.kind, running, arguments, offsets, lambda: call_key, end_by_ms, end_by_ms
        )
        if DRY_ROLE in command.attributes:
            found = await self._check_dry(asked, command.attributes, source)
            attributes = {**found.attributes, INTENT_OFFSET: command.attributes.get(INTENT_OFFSET, "")}
            return replace(found, attributes=attributes)
        answer = await self._ask(asked, source)
        if isinstance(answer, ProbeAnswer):
            return answer
        return recheck_answer(cast("Comparison | VerifyAnswer", answer), is_after_undo=AFTER_UNDO in command.attributes)

    async def _check_dry(
        self, asked: _HandlerRequest, attributes: Mapping[str, str], source: StepSource
    ) -> ProbeAnswer:
        """Return whether an undo would meet a conflict. Only a ready-made undo runs, as it stops before it writes."""
        undo = self._tools.find(Role.UNDO, asked.name) if asked.kind == PYTHON else None
        if undo is None and asked.kind == PYTHON and asked.role is Role.UNDO:
            return _build_finding(UNCHECKED, f"the undo of {asked.name} is not deployed")
        try:
            connection_for(asked.name, self._connections)
            if undo is not None and (arguments := decode_undo_arguments(asked.arguments or b"{}")):
                undo.select_arguments(arguments)
        except (NoHandler, ArgumentsDoNotFit, UnreadablePayload) as misfit:
            return _build_finding(UNCHECKED, str(misfit))
        may_run = undo is not None and undo.is_ready_made and attributes[DRY_ROLE] != DEPLOYMENT
        if asked.role is Role.UNDO and not may_run:
            return _build_finding(CLEAR)
        check = attributes.get(DRY_AFTER, "")
        running = dataclasses.replace(asked.step_running, is_whole_rollback=True, _dry_after=check)
        match answer := await self._ask(replace(asked, step_running=running), source):
            case MatchesNeitherImage():
                return _build_finding(FINAL if answer.may_be_own else CHANGED, answer.error.message)
            case IsStillThere(in_use=True):
                return _build_finding(CHANGED, answer.evidence)
            case Refused(retryable=False):
                finding = answer.attributes.get(FINDING, CHANGED if answer.error.type == CHANGED_SINCE else FINAL)
                return _build_finding(finding, answer.error.message, answer.attributes.get(CULPRIT, ""))
            case ProbeAnswer(decision=Decision.PRESENT):
                if answer.undo_arguments and not lacks_undo_value(answer.undo_arguments, answer.output_payload):
                    return _build_finding(CLEAR)
                return _build_finding(FINAL, "neither its result nor its probe gives the undo's arguments")
            case MatchesAfterImage() | MatchesBeforeImage() | IsStillThere() | IsUndone() | Succeeded():
                return _build_finding(CLEAR)
        error = getattr(answer, "error", None)
        log.warning("the dry check of %s has failed: %s", asked.name, error)
        unchecked = _build_finding(UNCHECKED, f"{error.type}: {error.message}" if error else "")
        return replace(unchecked, retry_after_ms=getattr(answer, "retry_after_ms", 0))

    async def call_forward(self, effect: CallForward, source: StepSource) -> CallAnswer:
        command = effect.command
        tool = self._tools.forward(command.tool_name) if self._checks_resends else None
        if tool is not None and (why := why_not_resent(tool.contract)):
            return NotDeployed(exception_to_failure(CannotResend(f"{tool.name} was not re-sent: {why}.")))
        now_ms = lease_clock_ms()
        running = RunningStep(
            command.workflow_id,
            command.step_id,
            effect.attempt,
            command.key,
            command.tool_name,
            workflow_offset=command.workflow_offset,
            started_offset=command.started_offset,
            _undo_for_ms=int(command.attributes.get(RESEND_UNDO_FOR, 0)),
            _tenant=command.attributes.get(TENANT, ""),
        )
        asked = _HandlerRequest(
            Role.FORWARD,
            command.tool_name,
            PYTHON,
            running,
            None,
            (command.started_offset, -1),
            lambda: command.key,
            now_ms + effect.begin_within_ms,
            now_ms + effect.end_within_ms,
        )
        return cast("CallAnswer", await self._ask(asked, source))

    # --- running one handler ----------------------------------------------------------------------------------------

    async def _ask(self, asked: _HandlerRequest, source: StepSource) -> Answer:
        try:
            invocation, asynchronous = await self._prepare_invocation(asked, source)
            opened = {} if invocation.connection else await self._decrypt_arguments(asked, invocation.arguments, source)
        except (NoHandler, StepGone, NotDecrypted, UnreadablePayload, ValueError) as error:
            return not_deployed(asked.role, exception_to_failure(error))
        except StepOutOfReach as error:
            return not_begun(asked.role, str(error))
        if (
            self._allowed
            and invocation.connection
            and (why := self._allowed.why_refused(asked.name, invocation.contract))
        ):
            failure = Failure(REQUEST_NOT_ALLOWED, why)
            return Refused(failure, retryable=False) if asked.role is Role.UNDO else not_deployed(asked.role, failure)
        if (answer := await self._ask_guards(asked, invocation, source)) is not None:
            return answer
        if not opened:
            return await self._run(invocation, asynchronous)
        invocation = replace(invocation, arguments={**invocation.arguments, **opened})
        return redact_answer(await self._run(invocation, asynchronous), set(secret_strings(opened)))

    async def _ask_guards(self, asked: _HandlerRequest, invocation: Invocation, source: StepSource) -> Answer | None:
        """Ask the guards that no command names. Return None if the handler is to run."""
        guards = _list_guards(asked, invocation)
        if not guards:
            return None
        check = asked.step_running._dry_check or DryCheck()
        for name, arguments in guards:
            match answer := await self._ask(replace(asked, role=Role.VERIFY, name=name, arguments=arguments), source):
                case IsStillThere(in_use=True):
                    assert invocation.step is not None
                    attributes = {CULPRIT: invocation.step.input["tag"]} if check.later_tags else {}
                    return Refused(in_use_failure(answer.evidence), attributes=attributes)
                case Inconclusive():
                    return Refused(
                        answer.error or Failure("amends.NotRead", f"the guard of {name} is unsure: {answer.evidence}"),
                        retryable=True,
                        retry_after_ms=answer.retry_after_ms,
                        is_unavailable=answer.is_unavailable,
                    )
        return Succeeded() if check.asks_only_guards else None

    def _start(self, asked: Invocation, asynchronous: bool) -> Awaitable[Answer]:
        return self._in_loop(asked) if asynchronous else self._in_pool(asked)

    async def _in_pool(self, asked: Invocation) -> Answer:
        if self._pool is None:
            return not_deployed(asked.role, Failure("amends.NoProcesses", "this worker has no processes for handlers"))
        return await self._pool.run(asked)

    async def _decrypt_arguments(
        self, asked: _HandlerRequest, arguments: Mapping[str, Any], source: StepSource
    ) -> dict[str, Any]:
        """Decrypt an undo's secret arguments.

        These are the arguments for which the command has a digest, and the secrets that an operator omitted when
        editing the arguments.
        """
        tool = self._tools.tool(asked.name)
        if tool is None or asked.role in _OF_THE_STEP:
            return {}
        digests = {name: value.digest for name, value in arguments.items() if isinstance(value, SecretDigest)}
        left_out = [name for name in encrypted_parameters(tool.contract) if name not in arguments]
        if not digests and not left_out:
            return {}
        held = (await source.past_step(*asked.offsets, asked.step_key())).encrypted
        purposes = (
            EncryptionContext(asked.step_running.workflow_id, asked.name, name) for name in (*digests, *left_out)
        )
        return {
            purpose.parameter: self._decrypter.opened(held, purpose, digests.get(purpose.parameter))
            for purpose in purposes
            if purpose.parameter in digests or purpose.attribute in held
        }

    async def _prepare_invocation(self, asked: _HandlerRequest, source: StepSource) -> tuple[Invocation, bool]:
        connection = connection_for(asked.name, self._connections)
        if connection is None and asked.kind != PYTHON:
            raise NoHandler(f"The handler {asked.name!r} is of kind {asked.kind!r}, which this version cannot run.")
        asynchronous = connection is None and is_asynchronous(self._tools, asked.role, asked.name)
        wants_step = connection or asked.role in _OF_THE_STEP or self._tools.handler(asked.role, asked.name).needs_step
        past = await source.past_step(*asked.offsets, asked.step_key()) if wants_step else None
        if asked.role is Role.PROBE and past is not None:  # the caller may have sent a key of its own
            asked = replace(asked, step_running=dataclasses.replace(asked.step_running, key=past.step.key))
        if asked.role in _OF_THE_INPUT and past is not None:
            arguments: dict[str, Any] = dict(past.step.input)
        else:
            arguments = await _read_arguments(asked, source)
        invocation = Invocation(
            role=asked.role,
            name=asked.name,
            step_running=asked.step_running,
            arguments=arguments,
            step=None if past is None else past.step,
            contract=None if past is None else past.contract,
            begin_by_ms=asked.begin_by_ms,
            end_by_ms=asked.end_by_ms,
            connection=connection,
            traceparent=None if asynchronous else current_traceparent(),
            own_connection=self._connections.get(asked.name.partition(".")[0]),
        )
        return invocation, asynchronous

    async def _in_loop(self, asked: Invocation) -> Answer:
        """Run a coroutine handler and cancel it when its lease ends.

        A cancellation, whether by the lease or by a shutdown, makes the outcome unknown. If the handler cannot be
        cancelled, the watchdog terminates the process.
        """
        loop = asyncio.get_running_loop()
        if not self._notes_threads:
            loop.set_default_executor(TrackingExecutor(thread_name_prefix="amends-handler"))
            self._notes_threads = True
        threads: list[Future[Any]] = []
        with self._watchdog.watching(asked.end_by_ms, f"the {asked.role} of {asked.name}"):
            task = loop.create_task(invoke_in_loop(self._tools, asked), context=tracking_context(threads))
            timer = loop.call_later(max(0, asked.end_by_ms - lease_clock_ms()) / 1000, task.cancel)
            try:
                answer = await task
            except asyncio.CancelledError:
                # `invoke_in_loop` catches cancellations, so the task must have been cancelled before it started.
                return not_begun(asked.role, "it was cancelled before it could begin")
            finally:
                timer.cancel()
            if isinstance(answer, Uncertain | Refused):  # another attempt may follow
                await wait_for_threads(threads)
            return answer


async def _read_arguments(asked: _HandlerRequest, source: StepSource) -> dict[str, Any]:
    """Return the undo's arguments, with those that are too large for a command read from the ledger."""
    arguments = decode_undo_arguments(asked.arguments) if asked.arguments else {}
    if type(offset := arguments.get(EDITED_AT)) is int:
        edited = await source.past_step(asked.offsets[0], offset, asked.step_key())
        arguments = decode_undo_arguments(edited.undo_arguments or b"")
    if not any(isinstance(value, Reference) for value in arguments.values()):
        return arguments
    past = await source.past_step(*asked.offsets, asked.step_key())
    contract = None if past.contract is None else decode_as(Contract, past.contract)
    return follow_references(contract, arguments, past.step)


def _list_guards(asked: _HandlerRequest, invocation: Invocation) -> list[tuple[str, bytes | None]]:
    """Return the guards of a transaction, or of a dry check that compares, each with its arguments."""
    if asked.name == GUARDED_UNDO and not asked.step_running.forced:
        assert invocation.step is not None
        return [(name, encode_payload(given)) for name, given in invocation.step.input[GUARDS]]
    is_dry_comparison = asked.role is Role.CAPTURE and asked.step_running._dry_check is not None
    if is_dry_comparison and invocation.contract is not None:
        verify = decode_as(Contract, invocation.contract).verify
        if verify is not None and verify.guards:
            return [(verify.handler, asked.arguments)]
    return []


def _build_finding(finding: str, cause: str = "", culprit: str = "") -> ProbeAnswer:
    attributes = {FINDING: finding, CULPRIT: culprit} if culprit else {FINDING: finding}
    return ProbeAnswer(Decision.UNKNOWN, cause, attributes=attributes)


def _about_undo(
    effect: CallUndo | AskVerify | Compare, role: Role, name: str, begin_by_ms: int, end_by_ms: int, owner: str = ""
) -> _HandlerRequest:
    command = effect.command
    entry = effect.entry
    running = RunningStep(
        command.workflow_id,
        entry.step_id,
        str(entry.attempt),
        entry.key,
        entry.tool_name,
        workflow_offset=command.workflow_offset,
        started_offset=entry.started_offset,
        generation=entry.generation,
        owner=owner,
        forced=entry.forced,
        overruled=entry.overwrites,
        follows_own_write=entry.shields,
        is_unsettled=entry.unsettled,
        is_whole_rollback=command.whole,
        reported_done=isinstance(effect, AskVerify) and effect.reported_done,
    )
    offsets = (entry.started_offset, entry.outcome_offset)
    step_key = partial(forward_key, entry.step_id)
    return _HandlerRequest(role, name, entry.kind, running, entry.arguments, offsets, step_key, begin_by_ms, end_by_ms)
