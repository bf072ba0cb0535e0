"""Names the records that calls wrote.

The read model compares only digests, so a name takes a replay of the workflow.
"""

from __future__ import annotations

from contextlib import suppress
from dataclasses import replace
from itertools import islice

from amends.console.rewind.model import LaterUse, Member, list_runs
from amends.console.store import PayloadsUnavailableError, Store
from amends.processors.aggregate.workflow import Workflow
from amends.processors.model.same_record import record_address
from amends.processors.model.state.step import Step
from amends.schemas.payload.codec import decode_payload
from amends.schemas.rules.data_flow import is_id_name
from amends.schemas.rules.record_names import FROM_INPUT, FROM_OUTPUT, Names

NAMED_MAX = 100
_RECORDS_MAX = 3
_CHARACTERS_MAX = 60


def name_record(workflow: Workflow, step: Step) -> str:
    """Return the arguments by which a call's undo finds its record, or "" if it takes none from the call."""
    return ", ".join(sorted(record_address(step, workflow.contract_of(step))))[:_CHARACTERS_MAX]


def describe_record(workflow: Workflow, step: Step) -> str:
    """Return a step's records for its incident. If it names none, return the values that its undo finds it by."""
    address = record_address(step, workflow.contract_of(step))
    if step.records or not address or step.undo_arguments is None:
        return _join_names(step.records)
    given = ((name, str(value).rstrip("/")) for name, value in decode_payload(step.undo_arguments).items())
    names = tuple((name, value) for name, value in given if value in address)
    return _join_names(tuple(each for each in names if is_id_name(each[0])) or names)


def _join_names(names: Names) -> str:
    """Return names for a person, such as "order_id ORD-555, charge ch_1042"."""
    return ", ".join(f"{name.removeprefix(FROM_INPUT).removeprefix(FROM_OUTPUT)} {id}" for name, id in names)


def with_record_names(store: Store, member: Member) -> Member:
    """Return a member whose later uses name its records, as far as the ledger shows them."""
    if not any(use.tool for use in member.later):
        return member
    names: dict[str, dict[str, None]] = {}  # by tool; each inner dict is an ordered set
    with suppress(PayloadsUnavailableError):
        for workflow in filter(None, (store.replay(*run) for run in list_runs(member))):
            for step in workflow.steps:
                if name := name_record(workflow, step):
                    names.setdefault(step.tool_name, {})[name] = None

    def named(use: LaterUse) -> LaterUse:
        found = names.get(use.tool)
        if not found:
            return use
        text = " or ".join(islice(found, _RECORDS_MAX))
        if len(found) > _RECORDS_MAX:
            text += " or others"
        return replace(use, resource=f"the record {text} of {use.tool}")

    return replace(member, later=tuple(map(named, member.later)), outside=tuple(map(named, member.outside)))
