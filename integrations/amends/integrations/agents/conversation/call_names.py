"""Applies `CallIds` to the calls of an open run, and saves it in the run's workflow."""

from __future__ import annotations

import dataclasses

from amends.integrations.agents.adapter import ToolCall
from amends.integrations.agents.conversation.call_ids import CallIds
from amends.integrations.agents.toolbox import KnownTool
from amends.producers.extension import WorkflowHandle, clock
from amends.producers.extension.model import workflow_event
from amends.schemas._record import replace
from amends.schemas.commands import Phase
from amends.schemas.facts import WorkflowStatus


class CallNames:
    """Names the calls and the child workflows of one run. No method waits.

    Attributes:
        handle: The run's workflow, once it is open and if it is recorded.
        message: How many later messages have continued the task. A framework may number each one's responses from 0.
    """

    def __init__(self) -> None:
        self.ids = CallIds()
        self.message = 0
        self.handle: WorkflowHandle | None = None

    def rename(self, call: ToolCall) -> ToolCall:
        """Return the call with an id that no other response of the workflow has used."""
        turn = f"{self.message}>{call.turn}" if self.message else call.turn
        if not call.id or (own := self.ids.for_call(call.id, turn, call.branch)) == call.id:
            return call
        self.save()
        return dataclasses.replace(call, id=own)

    def name_child(self, call: ToolCall, tool: KnownTool, number: int) -> str:
        """Return the last part of the id of a call's child workflow. No secret argument is a part of it."""
        secrets = {name for each in (tool.entry.tool, *tool.tools) for name in each.shape.secrets}
        arguments = {name: value for name, value in call.arguments.items() if name not in secrets}
        part = self.ids.for_child(call.id or "", number, call.name, arguments)
        self.save()
        return part

    def save(self, *more: dict[str, str]) -> None:
        """Record which response has used each id, and then `more` attributes, for a process that resumes the run."""
        handle = self.handle
        if handle is None or not handle.is_enforced:
            return
        config, status = handle.config, handle.status
        if status is None or status.phase is not Phase.RUNNING:
            return
        for attributes in (*self.ids.take_unsaved(), *more):
            beat = workflow_event(config, status, WorkflowStatus.HEARTBEAT, clock.wall_ms(), instance=config.instance)
            handle.queue(replace(beat, attributes=attributes))
