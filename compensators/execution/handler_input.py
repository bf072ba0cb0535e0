"""The input of one handler run, in a form that can be sent to a pool process. No I/O."""

from __future__ import annotations

from collections.abc import Callable, Mapping
from typing import Any

from msgspec import Struct

from amends.compensators.declarative.connections import Connection
from amends.tools.definition.handlers import Role
from amends.tools.registry import HandlerRegistry
from amends.tools.runner import RunningStep
from amends.tools.step import Step


class Invocation(Struct, frozen=True):
    """Everything that is needed to run one handler."""

    role: Role
    name: str  # the handler's name, which for a Python handler is the tool's name
    step_running: RunningStep
    arguments: Mapping[str, Any]  # the undo's arguments, decrypted; for FORWARD and CAPTURE, the recorded input
    step: Step | None
    contract: bytes | None  # from STARTED, so that undo arguments are resolved as declared at the time of the call
    begin_by_ms: int  # the latest start time, on the lease clock
    end_by_ms: int
    connection: Connection | None = None  # set for an HTTP or MCP handler
    traceparent: str | None = None  # for the logs and spans of a pool process
    own_connection: Connection | None = None  # for a Python handler: the connection that its name starts with

    @property
    def key(self) -> str:
        return self.step_running.key


class Job(Struct, frozen=True):
    """Work for a handler process that belongs to no step. `run` and its result are pickled, and it must not raise."""

    run: Callable[[HandlerRegistry], object]
    end_by_ms: int
    traceparent: str | None = None
