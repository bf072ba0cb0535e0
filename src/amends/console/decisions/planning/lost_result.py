"""Completes a `present` decision with the values that the undo would have taken from the lost result. No I/O.

The operator gives only those values, by the names of the undo's arguments. The others come from the recorded call, as
they do after a probe's finding. The values never become the call's result, unless the undo reads the whole step.
"""

from __future__ import annotations

import json
from dataclasses import replace

from amends.console.decisions.incidents import Refused
from amends.console.decisions.model import ActionRequest
from amends.console.decisions.planning.history import RunHistory
from amends.processors.output.summaries import WHOLE_RESULT, describe_values, list_lost_values
from amends.schemas.facts import Resolution, StepEvent
from amends.schemas.payload.codec import decode_payload, encode_payload
from amends.tools.arguments.expressions import Unresolved, resolve
from amends.tools.step import step_from_events


def with_lost_values(event: Resolution, request: ActionRequest, history: RunHistory) -> Resolution:
    """Return the event with all the arguments of its undo. Raises Refused."""
    workflow = history.workflow
    step = history.step(event.step_id)
    if workflow is None or step is None:  # there is no record with which to complete or check the values
        return event
    contract = workflow.contract_of(step)
    needed = list_lost_values(step, contract)
    entered = decode_payload(event.undo_arguments or b"{}")
    given = {name: value for name, value in entered.items() if value not in (None, "")}
    is_undo_due = needed and step.number in workflow.marked
    if not given and (request.accept_risk or not is_undo_due):  # `arguments_missing` asks for them when it must
        return replace(event, undo_arguments=None)
    if not needed or contract is None or contract.undo is None:
        raise Refused(f"amends needs no value from the result of {step.tool_name}: give no arguments")
    required = needed.keys() - contract.undo.optional_arguments
    if not given or not required <= given.keys() <= needed.keys():
        raise Refused(f"the undo needs {describe_values(needed)}: give exactly that as the decision's arguments")
    if not contract.undo.arguments:
        return replace(event, undo_arguments=b"{}", output_payload=encode_payload(given[WHOLE_RESULT]))
    sources = {**contract.undo.arguments, **{name: f"output.{json.dumps(name)}" for name in needed}}
    events = (entry.event for entry in history.entries if isinstance(entry.event, StepEvent))
    started = next((each for each in events if each.step_id == step.step_id and each.input_payload), None)
    if started is None:
        raise Refused("the ledger no longer holds the call's arguments: use mark-undone or accept-loss")
    call = step_from_events(started, None, key="")
    completed = replace(contract, undo=replace(contract.undo, arguments=sources))
    resolved = resolve(completed, input=call.input, output=given, captured=call.captured)
    if isinstance(resolved, Unresolved):
        raise Refused(f"the undo cannot run, because {resolved.reason}: revert the call yourself, and use mark-undone")
    return replace(event, undo_arguments=resolved.data)
