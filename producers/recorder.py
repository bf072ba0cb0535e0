"""Record a step for code that is not a declared tool, such as a client method or a call into another language.

    with recorder.step("crm.update", {"customer": "cus_1"}, contract=update_contract) as step:
        answer = client.update("cus_1", idempotency_key=step.key)
        step.succeed(answer)

If the block raises an exception, the outcome is UNKNOWN, or FAILED if the contract lists the exception in `refused_by`.
If the block ends without calling `succeed` or `refuse`, the outcome is also UNKNOWN. `async with` works the same way.

If the contract says `idempotency: key`, the block must send `step.key` to the service.
"""

from __future__ import annotations

import logging
from collections.abc import Generator, Mapping
from functools import partial
from types import TracebackType
from typing import Any, Self, cast

from amends.producers.execution.drivers import drive, drive_async, unwrap_result
from amends.producers.execution.scope import Scope
from amends.producers.execution.tool_runner import CallExecution, ObservingRunner, RecordingRunner
from amends.producers.model.effects import CallFlow, Effect, Invoke, Raised, Result, Returned
from amends.producers.model.hidden_arguments import hide_arguments
from amends.producers.model.interceptor import EventObserver
from amends.producers.model.outcome import Call, NotDone, Reported
from amends.schemas._record import replace
from amends.schemas.contract import Contract
from amends.schemas.contract import Effect as EffectClass
from amends.schemas.facts import Origin
from amends.schemas.payload.codec import encode_payload
from amends.schemas.payload.encrypted import encrypted_parameters
from amends.schemas.serialization.codec import encode
from amends.tools.arguments.expressions import MISSING
from amends.tools.calling.dispatch import current_runner, outside_workflow
from amends.tools.calling.exemption import exempt
from amends.tools.errors import AlreadyDone, ContractError
from amends.tools.runner import fresh_key, mode

logger = logging.getLogger(__name__)


class _SplitFlow:
    """A call's flow in two parts, which lie before and after the step's block.

    The first part ends with the `Invoke` as its value. The second begins by answering that effect with `result`.
    """

    def __init__(self, flow: CallFlow) -> None:
        self.result: Result | None = None
        self._flow = flow

    def as_flow(self) -> Generator[Effect, Any, Invoke | Result]:
        return cast("Generator[Effect, Any, Invoke | Result]", self)

    def send(self, answer: Any) -> Effect:
        if self.result is not None:
            answer, self.result = self.result, None
        return self._unless_invoke(self._flow.send(answer))

    def throw(self, error: BaseException) -> Effect:
        return self._unless_invoke(self._flow.throw(error))

    @staticmethod
    def _unless_invoke(effect: Effect) -> Effect:
        if type(effect) is Invoke:
            raise StopIteration(effect)
        return effect


class RecordedStep:
    """A step in progress, as returned by `recorder.step`. Use it with `with` or `async with`.

    Call `succeed` or `refuse` before the block ends. Otherwise the outcome is recorded as UNKNOWN.

    Attributes:
        key: The idempotency key to pass to the external service. It is the same for every attempt of this step.
        recorded: True if the step already succeeded earlier (see `reuse`). Skip the call and use `output`.
        output: The earlier result, if `recorded` is true.
    """

    def __init__(self, call: Call, reuse: bool, *, declared: bool) -> None:
        self.key = fresh_key()
        self.recorded = False
        self.output: Any = None
        self._call = call
        self._reuse = reuse
        self._declared = declared  # the caller supplied the contract; it is not the UNCLASSIFIED default
        self._result: Result | None = None
        self._flow: _SplitFlow | None = None
        self._send: CallExecution | None = None
        self._scope: Scope | None = None
        self._observer: EventObserver | None = None
        self._exempt = exempt()  # the block's requests belong to this step

    def succeed(
        self,
        output: Any = None,
        *,
        external_resource_ids: Mapping[str, str] | None = None,
        written: Any = MISSING,
        existed: bool = False,
    ) -> None:
        """Report that the call took effect and returned `output`.

        If `succeed` or `refuse` is called more than once, the last call counts.

        Args:
            output: The call's result.
            external_resource_ids: The ids of the resources that the call created or changed, by name.
            written: The value that replaced `captured` (the after-image), for a compare-and-restore undo.
            existed: The call found its effect already there, so there is nothing to undo.
        """
        origin = Origin.EXISTED if existed else Origin.OWN
        self._result = Returned(Reported(output, dict(external_resource_ids or {}), written, origin))

    def refuse(self, reason: str) -> None:
        """Report that the service definitely rejected the call, so that it had no effect.

        Never use this for a timeout or a lost response, where the call may have taken effect.
        """
        self._result = Raised(NotDone(reason))

    def __enter__(self) -> Self:
        if self._begin() and self._flow is not None:
            self._ready(drive(self._flow.as_flow(), self._perform))
        self._exempt.__enter__()
        return self

    def __exit__(
        self, kind: type[BaseException] | None, error: BaseException | None, traceback: TracebackType | None
    ) -> None:
        self._exempt.__exit__()
        if self._flow is None or self._send is None:
            return
        try:
            self._flow.result = self._block_result(error)
            drive(self._flow.as_flow(), self._perform)
        finally:
            self._send.left()

    async def __aenter__(self) -> Self:
        if self._begin():
            self._ready(await self._drive_async())
        self._exempt.__enter__()
        return self

    async def __aexit__(
        self, kind: type[BaseException] | None, error: BaseException | None, traceback: TracebackType | None
    ) -> None:
        self._exempt.__exit__()
        if self._flow is None or self._send is None:
            return
        try:
            self._flow.result = self._block_result(error)
            await self._drive_async()
        finally:
            self._send.left()

    def _begin(self) -> bool:
        """Create the step's flow in the active workflow. Return False if the step is not to be recorded."""
        runner = current_runner(self._call.contract.tool_name)
        if isinstance(runner, RecordingRunner):
            scope = self._scope = runner.scope
            if isinstance(runner, ObservingRunner) and scope.started_offset is None:
                return False
            contract = self._call.contract
            contract_bytes = self._call.contract_bytes
            try:
                if scope.config.sources.speak_of(contract.tool_name):
                    given = contract if self._declared else None
                    contract, contract_bytes = scope.config.sources.of_step(contract.tool_name, given)
            except ContractError:
                if not isinstance(runner, ObservingRunner):
                    raise
                logger.exception("%s could not be recorded", contract.tool_name)
                return False
            self._call = replace(self._call, contract=contract, contract_bytes=contract_bytes, secrets=scope.secrets)
            self._call = hide_arguments(self._call)
            self._send = CallExecution(scope, self._call, None, self._observer)
            self._flow = _SplitFlow(runner.flow(self._send.call))
            return True
        if runner is None and mode() == "enforce":
            name = self._call.contract.tool_name
            raise outside_workflow(f"{name} was called outside a workflow, so it was not run.")
        return False

    def _ready(self, reached: Invoke | Result) -> None:
        if isinstance(reached, Invoke):
            self.key = reached.key
            if self._send is not None and self._send.span is not None:
                self._send.span.attach()  # until the step ends
            return
        self._flow = None
        self.recorded = True
        self.output = unwrap_result(reached)
        if not self._reuse:
            name = self._call.contract.tool_name
            raise AlreadyDone(
                f"{name} already succeeded and was not run again. Its result is in `.output`.", self.output
            )

    def _block_result(self, error: BaseException | None) -> Result:
        assert self._send is not None
        unreported = Raised(RuntimeError("the block ended without step.succeed() or step.refuse()"))
        reported = self._result if self._result is not None else unreported
        self._send.result = reported if error is None else Raised(error)
        return self._send.result

    def _perform(self, effect: Effect) -> Any:
        assert self._scope is not None
        assert self._send is not None
        self._send.mark(effect)
        return self._scope.perform(effect)

    async def _drive_async(self) -> Invoke | Result:
        assert self._flow is not None
        assert self._scope is not None
        assert self._send is not None
        at_once = partial(self._scope.at_once_or_later, on_event=self._send.mark)
        return await drive_async(self._flow.as_flow(), self._scope.perform_async, at_once)


class Recorder:
    """Records steps in the active workflow for code that is not a declared tool. Use the `recorder` instance."""

    def step(
        self,
        tool: str,
        input: Mapping[str, Any] | None = None,
        *,
        contract: Contract | None = None,
        call_id: str | None = None,
        repeatable: bool | None = None,
        reuse: bool = False,
        captured: Any = MISSING,
        tool_call_id: str | None = None,
    ) -> RecordedStep:
        """Return a step to enter with `with` or `async with`.

        Entering the step raises the same errors as calling a tool (`LedgerUnavailable`, `WorkflowTurned` and so on).
        The block does not run in that case.

        Args:
            tool: The name under which the step is recorded. It must match the contract's tool name.
            input: The call's arguments.
            contract: How to undo the step. Without one, the contract declared by the tool's MCP server applies. If
                there is none, the step is `unclassified` and a rollback leaves it to an operator. The contract override
                file takes precedence over both.
            call_id: Your own id for the call. By default, the id is derived from the tool, the input and the number of
                equal calls so far.
            repeatable: Whether every such call is a new step, even if an equal one is recorded. Defaults to the
                contract.
            reuse: If the step already succeeded, enter the block with `recorded` set instead of raising `AlreadyDone`.
            captured: The value that the call is about to overwrite (the before-image), read just before the call.
            tool_call_id: The id that a model or its framework gave the call. See `amends.tools.options`.

        Raises:
            ValueError: The contract names another tool, or its undo needs a secret argument.
        """
        effective = contract or Contract(tool, EffectClass.UNCLASSIFIED)
        if effective.tool_name != tool:
            raise ValueError(f"the contract is for {effective.tool_name!r} but the step is {tool!r}; use the same name")
        if encrypted_parameters(effective):
            raise ValueError(
                f"the undo of {tool!r} needs a secret argument, which the recorder cannot store; "
                "call the declared tool instead"
            )
        image = None if captured is MISSING else encode_payload(captured)
        call = Call(
            effective,
            encode(effective),
            dict(input or {}),
            call_id,
            repeatable,
            captured=image,
            tool_call_id=tool_call_id,
        )
        return RecordedStep(call, reuse, declared=contract is not None)


recorder = Recorder()
