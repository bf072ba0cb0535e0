"""Protects a tool loop that is written directly on a model's SDK. See docs/guide/tool-loops.md."""

from amends.integrations.tool_loop.results import ToolResult
from amends.integrations.tool_loop.task import Task
from amends.integrations.tool_loop.tools import ProtectedTools, protect

__all__ = ["ProtectedTools", "Task", "ToolResult", "protect"]
