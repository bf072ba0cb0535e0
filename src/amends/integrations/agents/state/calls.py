"""What the tool calls of one run share. If the ledger cannot be written, the tool does not run and the run stops."""

from __future__ import annotations

from amends.integrations._modes import Mode
from amends.integrations.agents.base.adapter import ToolCall
from amends.integrations.agents.base.options import Settings
from amends.integrations.agents.repeats.index import CallIndex
from amends.integrations.agents.state.invalid_calls import InvalidCalls
from amends.integrations.agents.tools.toolbox import Toolbox
from amends.producers import workflow
from amends.producers.extension import handle_of, unbind
from amends.producers.extension.model import StatusView
from amends.tools.definition.durations import duration_ms
from amends.tools.errors import AmendsError

BRIEF_RESOLVE = "10s"


class Calls:
    """The tool calls of an open workflow.

    Args:
        parent: The index of the run whose child this run is.
        shared: The index of the run whose sub-agent this run is.

    Attributes:
        handle: The workflow's handle, or None in off mode.
        replaced: The failed calls, each with an alternative that was tried.
        needed: The failed steps that have been saved from an undo, because other calls may rely on them.
        asks_user: Whether a person reads the answer, and can confirm a repeat with a new message.
        must_wait: Whether the user has set how long a call waits for an approval.
        parent_pauses: Whether the run is a child whose parent pauses for an approval.
    """

    def __init__(
        self, opened: workflow, settings: Settings, toolbox: Toolbox, parent: CallIndex | None, shared: CallIndex | None
    ) -> None:
        self.workflow = opened
        self.runner = unbind(opened)
        self.handle = handle = handle_of(opened)
        self.is_enforced = handle is not None and handle.is_enforced
        self.index = CallIndex(opened.id, handle, parent, shared)
        self.journal = self.index.journal
        self.invalid = InvalidCalls(handle, self.journal.not_run, toolbox)
        self.replaced: list[tuple[ToolCall, ToolCall]] = []
        self.needed: set[str] = set()
        self.asks_user = settings.is_chat and not settings.keep_open  # or else a reply is no new task
        self.must_wait = self.parent_pauses = False
        self._resolve_within = settings.resolve_within
        self._stopped: AmendsError | None = None

    @property
    def status(self) -> StatusView | None:
        """The workflow's status, as the run has last heard it."""
        return None if self.handle is None else self.handle.status

    @property
    def stopped(self) -> AmendsError | None:
        """The error after which no call is made."""
        if self._stopped is None and self.handle is not None:
            # The call that the gate has rejected may not have passed the hook.
            self._stopped = self.handle.gate_rejection() or self.handle.find_takeover()
        return self._stopped

    def stop(self, error: AmendsError) -> None:
        """Refuse all further calls. In observe and off mode, nothing stops an agent."""
        if self._stopped is None and self.is_enforced:
            self._stopped = error

    async def settle_errors(self, mode: Mode) -> None:
        """Find out which returned errors have changed nothing."""
        if self.index.returned_errors is not None:
            await self.index.returned_errors.compare(mode, is_last=True)

    async def resolve(self, mode: Mode, *, is_brief: bool = False) -> None:
        """Wait a limited time for unknown outcomes to be resolved. A brief wait is long enough for one probe."""
        if self.journal.has_unknown():
            workflow = self.workflow
            within = self._resolve_within
            if is_brief:
                within = min(within, BRIEF_RESOLVE, key=duration_ms)
            found = await mode.either(workflow.resolve_calls, workflow.resolve_calls_async, within=within)
            self.journal.resolve({each.step_id: each.took_effect for each in found})
            for call in self.journal.calls():
                if call._is_guess and call.took_effect and call._step_id in self.journal.unreported_steps():
                    call.succeeded = True
                    workflow.keep(call._step_id)

    def abandon_unreported(self) -> None:
        """Keep the steps that count as failed out of the workflow's success."""
        for step_id in sorted(self.journal.unreported_steps()):
            self.workflow.abandon(step_id)
