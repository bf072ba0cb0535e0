"""The interceptors of the calls that one attempt of an activity makes."""

from __future__ import annotations

from collections.abc import Callable, Generator
from dataclasses import replace
from typing import Any

from amends.integrations.durable.history import RunIndex, read_flow
from amends.integrations.durable.model import Activity, call_group, own_call_id
from amends.integrations.propagation.sending import ActivityInterceptor
from amends.producers.extension import WorkflowHandle
from amends.producers.extension.model import Call, CallFlow, CallInterceptor, Effect, LoadHistory, resolve_flow
from amends.schemas.contract import Idempotency
from amends.schemas.facts import StepEvent
from amends.schemas.rules.data_flow import call_digest, canonical_call
from amends.tools.contracts.catalog import ToolEntry
from amends.tools.contracts.foreign_tool import ForeignTool
from amends.tools.errors import OutcomeUnknown

PROBE_WITHIN_MS = 10_000
"""How long an attempt waits for the probe of an earlier one. After that, the engine's next retry asks again."""


class OutcomeProbed(OutcomeUnknown):
    """An earlier attempt has an unknown outcome, which the tool's probe may still find."""

    what_to_do = "Retry the activity later."


class ActivityCalls(ActivityInterceptor):
    """Gives each call an identity that the activity's other attempts derive too.

    Attributes:
        has_calls: Whether this attempt or an earlier one is known to have made a recorded call.
    """

    def __init__(
        self, handle: WorkflowHandle, activity: Activity, entry: ToolEntry, index: RunIndex, *, skips_history: bool
    ) -> None:
        super().__init__(activity.id)
        self.has_calls = False
        self._handle = handle
        self._entry = entry
        self._index = index
        self._has_all = not skips_history or not handle.is_resumed
        self._loaded: set[str] = set()

    def load_flow(self, group: str | None) -> Generator[Effect, Any]:
        """Load the events that other scopes wrote before this one began: those of one call group, or else all."""
        if self._has_all or group in self._loaded:
            return
        started_offset = self._handle.started_offset
        assert started_offset is not None
        if group is None:
            yield LoadHistory((yield from read_flow(self._index.workflow_offset, started_offset)))
            self._has_all = True
            return
        history = yield from self._index.find_flow(group, started_offset)
        yield LoadHistory(history)
        self._loaded.add(group)
        self.has_calls |= any(isinstance(event, StepEvent) for _, event in history)

    def flow(self, call: Call, proceed: Callable[[Call], CallFlow]) -> CallFlow:
        """Return the flow of `call`. It is never repeatable, because the engine's retry would repeat its effect."""
        self.has_calls = True
        tool = self._entry.tool
        name = call.contract.tool_name
        call = replace(call, repeatable=False)
        if name == tool.name and call.call_id is None:
            as_given = replace(call, arguments=call.as_given, plain=None)  # as releases up to 0.9.0 recorded it
            is_former = call.plain is not None and self._handle.has_earlier_call(self._handle.digest(as_given))
            digest = call_digest(canonical_call(name, call.as_given if is_former else call.arguments))
            call = replace(call, call_id=own_call_id(self.activity_id, digest))
            if isinstance(tool, ForeignTool) and tool.parameters.function is not None:
                call = replace(call, rebuilder=tool.parameters.function.result)
        return self._after_earlier_attempts(call, proceed(call))

    def _after_earlier_attempts(self, call: Call, flow: CallFlow) -> CallFlow:
        if call.tool_call_id is not None or call.after:  # these may refer to any call of the workflow
            yield from self.load_flow(None)
        elif call.call_id is not None and call_group(call.call_id) != self.activity_id:
            yield from self.load_flow(call_group(call.call_id))
        if call.own_key:  # the service treats another activity's request with this key as the same
            yield from self.load_flow(call.own_key)
        can_probe = call.contract.probe is not None
        if can_probe and call.contract.call.idempotency is Idempotency.NEITHER and self._handle.has_earlier_call():
            yield from resolve_flow(self._handle.config, PROBE_WITHIN_MS)
        try:
            return (yield from flow)
        except OutcomeUnknown as error:
            if can_probe:
                raise OutcomeProbed(error.message, step=error.step) from None
            raise


class ObservedActivityCalls(CallInterceptor):
    """Notes whether an observed activity makes a recorded call."""

    has_calls = False

    def flow(self, call: Call, proceed: Callable[[Call], CallFlow]) -> CallFlow:
        """Return the flow of `call`."""
        self.has_calls = True
        return proceed(call)
