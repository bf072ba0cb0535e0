"""The notes that a run leaves in its workflow for the process that resumes it. No I/O.

A note is the attributes of a heartbeat. Each field of `Note` that is set is one attribute of the same name: a text as
it is, and any other value as JSON. Earlier releases have written these attributes, so none of them may change.
"""

from __future__ import annotations

import json
from collections.abc import Iterable
from typing import NamedTuple

import msgspec

from amends.schemas.contract import Effect
from amends.schemas.facts import WorkflowEvent
from amends.schemas.rules.unanswered_pauses import PreparedSuccess


class CallWithoutStep(NamedTuple):
    """A call that counts for the verdict although it was rejected, or answered with another agent's result."""

    tool: str
    succeeded: bool
    effect: Effect
    digest: str
    step_id: str
    call_id: str


class SavedCall(NamedTuple):
    """A successful call of a model, without its arguments and its result.

    Attributes:
        key: A digest of the model's arguments that are not secret.
        is_in_doubt: A later call may have taken it back.
        is_vague: An equal `key` does not prove a repeat, or a later call could take it back unnoticed.
        is_unshared: It was made by an agent with its own `protect`.
    """

    tool: str
    key: str
    maker: str
    is_in_doubt: bool = False
    is_vague: bool = False
    is_unshared: bool = False


class OpenChildren(msgspec.Struct):
    """The children that a run has left unfinished.

    Attributes:
        paused: The workflow ids of its paused sub-agents.
        stopped: For the workflow id of each cancelled child, the id of the call that ran it.
    """

    paused: list[str]
    stopped: dict[str, str | None]


class WaitingCalls(msgspec.Struct):
    """The calls that wait for an operator.

    Attributes:
        calls: The model's id, the `own_id`, `is_confirmed` and the steps of each `HeldCall`.
        declined: The `own_id` of each call that has been declined. A framework may make such a call again.
        digests: The `digest` of each call that waits, by the model's id.
    """

    calls: list[tuple[str, str, bool, list[tuple[str, int, str, str]]]]
    declined: list[str]
    digests: dict[str, str] = {}


class Note(msgspec.Struct, omit_defaults=True):
    """One note. `schemas.attributes` explains each field, mostly in `agent_notes`."""

    kept_open: bool = False
    if_unanswered: PreparedSuccess | None = None
    answered: str = ""
    continued_by: str = ""
    only_if_kept: bool = False
    invalid_call: tuple[str, str | None] | None = None
    call_id_owners: str = ""
    call_without_step: CallWithoutStep | None = None
    calls_done: tuple[SavedCall, ...] = ()
    changed_step: str = ""
    change: str = ""
    open_children: OpenChildren | None = None
    awaits_approvals: WaitingCalls | None = None
    bookmark: str = ""
    interruption: str = ""
    continues: str = ""
    objection: str = ""
    paused_at: dict[str, str] = {}
    tool_result: tuple[list[str], str] | None = None
    tool_returned: list[str] = []
    built_on: str = ""
    unsure_child: str = ""

    def to_attributes(self) -> dict[str, str]:
        """Return the attributes of the heartbeat."""
        values = {name: getattr(self, name) for name in _IS_TEXT}
        return {name: each if _IS_TEXT[name] else _to_json(each) for name, each in values.items() if each}


_IS_TEXT = {field.name: field.type is str for field in msgspec.structs.fields(Note)}


def _to_json(value: object) -> str:
    return json.dumps(value, default=msgspec.structs.asdict)


def read_note(event: object) -> Note:
    """Return the note in an event, which is empty if there is none."""
    stored = event.attributes.items() if isinstance(event, WorkflowEvent) else ()
    fields = {name: text if _IS_TEXT[name] else json.loads(text) for name, text in stored if name in _IS_TEXT}
    return msgspec.convert(fields, Note)


def read_notes(events: Iterable[object]) -> list[Note]:
    """Return the notes in a workflow's events, oldest first."""
    return [read_note(event) for event in events if isinstance(event, WorkflowEvent) and event.attributes]
