"""List the handlers that this process has, and find those that commands need but it lacks.

A command names a handler by its tool, and an HTTP or MCP handler also by its connection. Missing handlers are reported
at startup, with the fix, because at run time the command can only fail until its retries run out.
"""

from __future__ import annotations

from collections.abc import Iterable, Iterator, Mapping
from dataclasses import dataclass, field

from amends.compensators.declarative.connections import Connection, connection_for
from amends.schemas.attributes.undo_requests import DRY_ROLE
from amends.schemas.attributes.undos import UNCHANGED, VERIFY_ARGUMENTS
from amends.schemas.commands import Command, ProbeCommand, ResendCommand, UndoCommand
from amends.schemas.contract import PYTHON
from amends.schemas.rules.undo_requests import DEPLOYMENT
from amends.tools.definition.handlers import Role
from amends.tools.errors import NoHandler
from amends.tools.registry import HandlerRegistry

EXAMPLES_MAX = 3
"""How many workflows are listed for each missing handler."""
_DRY_ROLES = {"undo": Role.UNDO, DEPLOYMENT: Role.UNDO, "verify": Role.VERIFY, "probe": Role.PROBE}
LINES_MAX = 20
"""How many missing handlers are listed. The rest are only counted."""


@dataclass(frozen=True, slots=True, order=True)
class HandlerName:
    """Identifies a handler in commands and in pool processes. The role FORWARD is a re-send of the tool's own call."""

    tool_name: str
    role: Role

    def __str__(self) -> str:
        return f"the {'call' if self.role is Role.FORWARD else self.role} of {self.tool_name}"


@dataclass(slots=True)
class MissingHandler:
    """A handler that queued commands need. `steps` is an ordered set of (workflow id, step id)."""

    name: HandlerName
    lane: str
    why: str
    steps: dict[tuple[str, str], None] = field(default_factory=dict)

    def __str__(self) -> str:
        workflows = list(dict.fromkeys(workflow_id for workflow_id, _ in self.steps))
        more = len(workflows) - EXAMPLES_MAX
        named = ", ".join(workflows[:EXAMPLES_MAX]) + (f" and {more} more" if more > 0 else "")
        count = f"{len(self.steps)} step{'s' if len(self.steps) > 1 else ''}"
        return f"{self.name}, lane {self.lane}: {count} of {named}. {self.why}"


def find_sync_handlers(tools: HandlerRegistry) -> dict[HandlerName, str]:
    """Return the source location of each synchronous handler and of each synchronous tool that may be re-sent."""
    found: dict[HandlerName, str] = {}
    for tool in tools:
        for role in (Role.UNDO, Role.PROBE, Role.VERIFY, Role.CAPTURE):
            handler = tools.find(role, tool.name)
            if handler is not None and not handler.asynchronous:
                found[HandlerName(tool.name, role)] = handler.location
        if tool.undo is not None and not tool.asynchronous:
            found[HandlerName(tool.name, Role.FORWARD)] = tool.location
    return found


def role_of_probe(command: ProbeCommand) -> Role:
    """Return which of the tool's handlers answers a probe command."""
    if DRY_ROLE in command.attributes:
        return _DRY_ROLES.get(command.attributes[DRY_ROLE], Role.CAPTURE)
    if VERIFY_ARGUMENTS in command.attributes:
        return Role.VERIFY
    return Role.CAPTURE if UNCHANGED in command.attributes else Role.PROBE


def handlers_needed_by(command: Command) -> Iterator[tuple[HandlerName, str]]:
    """Yield the handlers that a command may call, each with the id of its step."""
    match command:
        case UndoCommand():
            for entry in command.entries:
                yield HandlerName(entry.handler, Role.UNDO), entry.step_id
                if entry.verify is not None:
                    yield HandlerName(entry.verify, Role.VERIFY), entry.step_id
                if entry.compares and entry.kind == PYTHON:  # an MCP capture uses the undo's connection
                    yield HandlerName(entry.tool_name, Role.CAPTURE), entry.step_id
        case ProbeCommand():
            yield HandlerName(command.handler, role_of_probe(command)), command.step_id
        case ResendCommand():
            yield HandlerName(command.tool_name, Role.FORWARD), command.step_id


def missing_handlers(
    commands: Iterable[Command], tools: HandlerRegistry, connections: Mapping[str, Connection] | None = None
) -> list[MissingHandler]:
    """Return, sorted by name, the handlers that `commands` need but that are not loaded or have no connection."""
    found: dict[tuple[HandlerName, str], MissingHandler] = {}
    for command in commands:
        for name, step_id in handlers_needed_by(command):
            why = _why_missing(name, tools, connections or {})
            if why is not None:
                missing = found.setdefault((name, command.lane), MissingHandler(name, command.lane, why))
                missing.steps[command.workflow_id, step_id] = None
    return [found[name] for name in sorted(found)]


def format_missing_handlers(missing: list[MissingHandler]) -> str:
    """Format missing handlers as a list with one line each."""
    lines = [f"- {handler}" for handler in missing[:LINES_MAX]]
    if len(missing) > LINES_MAX:
        lines.append(f"- and {len(missing) - LINES_MAX} more handlers")
    return "\n".join(lines)


def _why_missing(name: HandlerName, tools: HandlerRegistry, connections: Mapping[str, Connection]) -> str | None:
    if name.role is Role.FORWARD:
        return None if tools.forward(name.tool_name) is not None else "No loaded module declares the tool."
    try:
        if connection_for(name.tool_name, connections) is not None:
            return None
    except NoHandler as error:
        return error.message
    try:
        tools.handler(name.role, name.tool_name)
    except NoHandler as error:
        loaded = tools.tool(name.tool_name) is not None
        return error.message if loaded else "No loaded module declares the tool."
    return None
