"""Records what an agent's code executor runs, as calls of a tool named `code_executor`."""

from __future__ import annotations

import functools
from collections.abc import Callable
from typing import Any

from google.adk.code_executors import BuiltInCodeExecutor, CodeExecutorContext
from google.adk.code_executors.code_execution_utils import CodeExecutionResult

from amends.integrations import _in_place
from amends.integrations.agents import Answer, ToolCall

TOOL = "code_executor"
SCHEMA = {"type": "object", "properties": {"code": {"type": "string"}}, "required": ["code"]}


def find_executor(agent: Any) -> Any:
    """Return an agent's code executor, or None if it has none or the provider runs its code."""
    executor = getattr(agent, "code_executor", None)  # Only an LlmAgent has one.
    return None if isinstance(executor, BuiltInCodeExecutor) else executor


def record(executor: Any, plugin_name: str) -> None:
    """Make an executor pass its code to the plugin's `record_code`, under runners that have this plugin."""
    if not hasattr(executor, "_amends_records"):
        executor_class: type = type(executor)
        _in_place.replace_class(executor, _recording(executor_class, plugin_name))


@functools.cache
def _recording(executor_class: type, plugin_name: str) -> type:
    class Recording(executor_class):  # type: ignore[misc]
        def _amends_records(self) -> None:
            """Mark the class. Pydantic would turn a plain attribute into a private field."""

        def execute_code(self, invocation_context: Any, code_execution_input: Any) -> Any:
            execute: Callable[[], Any] = functools.partial(
                super().execute_code, invocation_context, code_execution_input
            )
            plugin = invocation_context and invocation_context.plugin_manager.get_plugin(plugin_name)
            if plugin is None:
                return execute()
            reply = plugin.record_code(ToolCall(TOOL, {"code": code_execution_input.code}), execute)
            if not isinstance(reply, Answer):
                return reply.value
            return CodeExecutionResult(**{"stderr" if reply.is_error else "stdout": reply.text})

    return Recording


def is_dropped(context: Any, response: Any) -> bool:
    """Return whether a response holds code that ADK will not run, because too many runs in a row have failed."""
    executor = find_executor(context.get_invocation_context().agent)
    if executor is None or response.content is None:
        return False
    errors = CodeExecutorContext(dict(context.session.state)).get_error_count(context.invocation_id)
    text = "".join(part.text or "" for part in response.content.parts or () if not part.thought)
    return errors >= executor.error_retry_attempts and any(start in text for start, _ in executor.code_block_delimiters)
