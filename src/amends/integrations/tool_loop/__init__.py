"""Protects a tool loop that is written directly on a model's SDK.

`call_tools` answers every call:

- A returned value is given as JSON, unless it is a string. It is a failure only if it reports an error.
- An exception is given as its type and message. It is a failure if the tool has declared side effects.
- A repeat of an earlier side effect gets the recorded result, and the tool does not run again.
- A call with an unknown name, malformed JSON or wrong arguments does not run, and is no failure. The model is told what
  is wrong.

A `keep_open` rule needs a `thread`. `ending.text` is read from what you give to `finish`, which can be a string or the
SDK's message.
"""

from amends.integrations.tool_loop.results import ToolResult
from amends.integrations.tool_loop.task import Task
from amends.integrations.tool_loop.tools import ProtectedTools, protect

__all__ = ["ProtectedTools", "Task", "ToolResult", "protect"]
