"""What discovery knows about a tool, and what it proposes for it. No I/O."""

from __future__ import annotations

from collections.abc import Mapping
from dataclasses import dataclass, field
from typing import Any

from amends.inspection.discover.schemas import Schema
from amends.schemas._record import Record

READ_ONLY = "read_only"
REVERSIBLE = "reversible"
COMPENSABLE = "compensable"
IRREVERSIBLE = "irreversible"
UNDOABLE = (REVERSIBLE, COMPENSABLE)
EFFECTS = (READ_ONLY, *UNDOABLE, IRREVERSIBLE)

KEY = "key"
"""In place of an expression: the undo's own idempotency key."""


class DiscoveryError(Exception):
    """A source or a file is unusable. The message says what to change."""


class PythonFunction(Record):
    """`reference` is "module:function", or "" if a compensator cannot import the function."""

    reference: str
    sends_one_write: bool = False  # its source seems to make one HTTP write, and to raise the client's error


class McpTool(Record):
    connection: str


class HttpOperation(Record):
    """An operation of an OpenAPI document.

    `locations` says where each argument goes: `path`, `query`, `headers`, `json` or `form`. `statuses` are those of the
    documented responses.
    """

    connection: str
    method: str
    path: str
    locations: Mapping[str, str]
    statuses: frozenset[str] = frozenset()
    has_body: bool = False


@dataclass(frozen=True, slots=True)
class FoundTool:
    """A tool of any source."""

    name: str
    target: PythonFunction | McpTool | HttpOperation
    input: Schema
    output: Schema = field(default_factory=Schema)
    description: str = ""
    read_only_hint: bool | None = None
    skip: str = ""  # why it gets no proposal

    @property
    def parameters(self) -> Mapping[str, Schema]:
        return self.input.fields

    @property
    def http(self) -> HttpOperation:
        """The target of a tool that is known to come from an OpenAPI document."""
        assert isinstance(self.target, HttpOperation)
        return self.target


@dataclass(frozen=True, slots=True)
class Suggestion:
    """A guess that has not been validated. It can name only tools and their fields, never a URL or a function."""

    tool: str
    effect: str
    reason: str
    undo: str | None = None
    arguments: Mapping[str, str] = field(default_factory=dict)  # the undo's parameter -> expression


class Proposal(Record):
    """A valid contract, in the format of a contract file, that no person has accepted yet."""

    name: str
    contract: Mapping[str, Any]
    by: str
    reason: str
    to_check: tuple[str, ...] = ()


@dataclass(slots=True)
class Findings:
    """The result of a discovery. `without_proposal` gives the reason by tool name."""

    proposals: list[Proposal] = field(default_factory=list)
    without_proposal: dict[str, str] = field(default_factory=dict)
    dropped: list[str] = field(default_factory=list)  # the LLM's invalid output
    outlines: dict[str, Mapping[str, Any]] = field(default_factory=dict)  # contracts whose handlers are yet to write
    resources: list[Proposal] = field(default_factory=list)  # each `contract` has the options of a REST resource
    uncovered: dict[str, str] = field(default_factory=dict)  # why no resource undoes a writing operation
