"""Finds the ways in which ADK ends an invocation unfinished without raising.

These are an error callback that answers for a failed model request, a truncated, filtered or malformed response, an
agent's error event, and code that is dropped after too many errors. A `LoopAgent` that has run all its rounds ends
normally, and so does an agent for which a `before_model_callback` answers without an error code, because that is also
how responses are cached.
"""

from __future__ import annotations

from collections.abc import Hashable
from typing import Any

from amends.integrations._unfinished import Team, explain_finish_reason, explain_model_error
from amends.integrations.google_adk import _code

# The job of an error that is propagating. A custom agent may catch it and let another agent do the work.
_RAISED = object()


class Endings:
    """Follows the agents of one workflow. `context` is always the context of a callback."""

    def __init__(self) -> None:
        self._team = Team()
        self._errors: dict[Hashable, str] = {}
        self._agents: set[str] = set()
        self._open_calls: set[str] = set()
        self._has_answer = False

    def find_reason(self) -> str:
        """Return why the invocation is unfinished, or "" if it is not."""
        return self._team.find_reason()

    def is_answered(self) -> bool:
        """Return whether an agent has given its whole answer, and no other agent or call has anything in progress."""
        return self._has_answer and not self._open_calls and not self.find_reason()

    def is_from_agent(self, event: Any) -> bool:
        """Tell an agent's event from that of a function node. A graph retries such a node, or raises its error."""
        return event.author in self._agents

    def on_agent(self, name: str) -> None:
        self._agents.add(name)
        self._has_answer = False

    def on_request(self, context: Any) -> None:
        self.on_agent(context.agent_name)
        self._errors.pop(self._job(context), None)
        self._team.report(_RAISED, "")
        self._report(context, "")

    def on_error(self, context: Any, error: Exception) -> None:
        reason = self._errors[self._job(context)] = explain_model_error(error)
        self._team.report(_RAISED, reason)

    def on_response(self, context: Any, response: Any) -> None:
        if response.partial:
            return
        if error := self._errors.pop(self._job(context), ""):
            # A callback has answered. Only a response that it got from another model has usage or a version.
            self._team.report(_RAISED, "")
            is_replaced = response.usage_metadata or response.model_version or response.get_function_calls()
            self._report(context, "" if is_replaced else error)
        if not response.get_function_calls() and (reason := _explain(response)):
            self._report(context, reason)
        elif not response.get_function_calls() and _code.is_dropped(context, response):
            self._report(context, "its code was not run, because its code executor reached error_retry_attempts")

    def on_event(self, event: Any) -> None:
        """Follow an event of the runner's stream, unless it comes from the agent of a child workflow."""
        if event.partial or not self.is_from_agent(event):
            return
        self._open_calls.update(call.id for call in event.get_function_calls())
        self._open_calls.difference_update(reply.id for reply in event.get_function_responses())
        if event.content:
            self._has_answer = event.is_final_response()
        if event.error_code or (event.error_message and not event.content):
            reason = _explain(event) or "it reported an error"
            self._team.report(event.author, "" if event.get_function_calls() else f"{event.author} stopped: {reason}")
        elif event.content or event.output is not None:
            self._team.report(event.author, "")

    def _job(self, context: Any) -> Hashable:
        # The branch tells apart parallel runs of one agent.
        return context.agent_name, context.get_invocation_context().branch

    def _report(self, context: Any, reason: str) -> None:
        reason = reason and f"{context.agent_name} stopped: {reason}"
        self._team.report(self._job(context), reason)


def _explain(response: Any) -> str:
    code = getattr(response.error_code, "name", response.error_code)
    if known := explain_finish_reason(response.finish_reason) or explain_finish_reason(code):
        return known
    return f"it reported the error {code}" if code else ""
