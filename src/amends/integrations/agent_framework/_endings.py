"""Finds the ways in which Agent Framework ends a run unfinished without raising.

At each limit of its tool loop, the framework asks the model for an answer with `tool_choice="none"`. The model can then
not say whether it wanted another call, so such an answer never finishes a task. The other endings are a model error
that middleware hides, a truncated or filtered response, and middleware that terminates the loop before a request or a
call. The last round of an `AgentLoopMiddleware` is a normal end.
"""

from __future__ import annotations

from collections.abc import Awaitable, Callable
from typing import Any

from agent_framework import MiddlewareTermination, ResponseStream

from amends.integrations._unfinished import explain_finish_reason, explain_model_error

Next = Callable[[], Awaitable[None]]

_LIMITS = "max_iterations, max_function_calls, max_duration_seconds or max_consecutive_errors_per_request"


class Endings:
    """Follows one run from outside and from inside the user's middleware. The latest model request decides."""

    def __init__(self, *, may_be_at_limit: bool) -> None:
        """`may_be_at_limit` is for a resumed run with tools enabled, whose first request can already be forced."""
        self.on_hand_off: Callable[[], None] = lambda: None
        self._had_tools = may_be_at_limit
        self._has_called = self._has_asked = self._has_streamed = False
        self._stop = ""
        self._error = ""
        self._reached: set[int] = set()

    def find_reason(self, response: Any) -> str:
        """Return why the run that returned `response` is unfinished, or "" if it is not."""
        last = response.messages[-1].contents if response.messages else ()
        has_error = any(content.type == "error" for content in last)
        return (
            self._stop
            or self._error
            or explain_finish_reason(response.finish_reason)
            or ("the model's response is an error" if has_error else "")
        )

    async def around_request(self, context: Any, call_next: Next) -> None:
        """Run the user's chat middleware."""
        has_tools = not forbids_tools(context.options)
        is_forced = self._had_tools and not has_tools
        self._had_tools = self._had_tools or has_tools
        self._stop = f"the tool loop reached its limit ({_LIMITS})" if is_forced else ""
        self._error = ""
        self._has_asked = False
        self._has_streamed = False
        terminated_with = None
        try:
            await call_next()
        except MiddlewareTermination as termination:
            # Before the first call, this is an answer from a cache or a refused input, and nothing is half done.
            if self._has_called and not self._has_asked:
                self._error = "middleware terminated the run before a model request"
            terminated_with = termination.result
            raise
        finally:
            result = terminated_with if context.result is None else context.result
            if isinstance(result, ResponseStream):
                result.with_result_hook(self._accept_replacement)
            else:
                self._accept_replacement(result)

    def _accept_replacement(self, response: Any) -> Any:
        # Middleware may answer from a cache or another model. The start of a failed stream also names a model.
        if _is_from_model(response) and not self._has_streamed:
            self._error = ""
        return response

    async def request(self, context: Any, call_next: Next) -> None:
        """Ask the model."""
        self._has_asked = True
        self._error = ""
        try:
            await call_next()
        except Exception as error:
            self._error = explain_model_error(error)
            raise
        if isinstance(context.result, ResponseStream):
            self._error = "a model request failed, or its response was not read to the end"
            context.result.with_transform_hook(self._receive).with_result_hook(self._complete)

    def _receive(self, update: Any) -> Any:
        self._has_streamed = True
        return update

    def _complete(self, response: Any) -> Any:
        self._error = ""
        return response

    async def around_call(self, context: Any, call_next: Next) -> None:
        """Run the user's function middleware."""
        self._has_called = True
        try:
            await call_next()
        except MiddlewareTermination:
            # After the tool has run, this is how its result becomes the answer. A handoff never runs its tool.
            if context.function.name.startswith("handoff_to_"):
                self.on_hand_off()
            elif id(context) not in self._reached:
                self._stop = f"middleware terminated the run instead of calling {context.function.name}"
            raise
        finally:
            self._reached.discard(id(context))

    def on_call(self, context: Any) -> None:
        """Note that a call has passed the user's function middleware."""
        self._reached.add(id(context))


def forbids_tools(options: Any) -> bool:
    choice = (options or {}).get("tool_choice")
    return bool((choice.get("mode") if isinstance(choice, dict) else choice) == "none")


def _is_from_model(response: Any) -> bool:
    """Tell a model's response from a text that middleware has written."""
    return bool(getattr(response, "usage_details", None) or getattr(response, "model", None))
