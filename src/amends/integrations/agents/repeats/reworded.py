"""Keeps a model's retry with other arguments from repeating an effect. No I/O.

A transfer loses its answer, and the model tries again with another memo. The two calls are not equal, but their tool
and a declared resource are. So amends first asks the probe what became of the earlier call:

- If it had no effect, the new call runs.
- If it took effect, the model gets its result instead. A further call runs, because the model then knows of the first.
- If that stays unknown, a call that cannot be undone does not run. One that can is held once if it takes a key, so that
  the model can repeat the first call instead. An error in words without a probe holds nothing: the model may be
  correcting its arguments.
"""

from __future__ import annotations

from collections.abc import Callable, Container, Sequence
from contextlib import suppress

from amends.common.wording import questions
from amends.integrations.agents.base.ending import CallRecord
from amends.integrations.agents.tools.toolbox import called_as
from amends.producers.extension import WorkflowHandle, unwrap_result
from amends.producers.extension.model import Call, CallFlow, resolve_flow
from amends.schemas._record import replace
from amends.schemas.contract import ALLOW, Idempotency
from amends.schemas.rules.repeats import may_overlap, sets_value
from amends.tools.arguments.resource_keys import resource_digests
from amends.tools.errors import AlreadyDone, OutcomeUnknown, Rejected

_PROBE_WAIT_MS = 20_000


class EarlierCallDone(AlreadyDone):
    """An unanswered call for the same resource has taken effect."""


class EarlierCallLost(Rejected):
    """An earlier call has been cancelled, or has lost its database writes. The model may insist."""


class ToolAnswered(AlreadyDone):
    """Stops the code of a tool whose model gets the result of an interrupted turn's equal call."""


class EarlierCallUnknown(OutcomeUnknown):
    """An unanswered call for the same resource may have taken effect."""


def find_reworded(call: Call, calls: Sequence[CallRecord], digest: str, inherited: Container[str]) -> CallRecord | None:
    """Return the unanswered call that `call` may be a retry of. `inherited` has the steps of earlier processes.

    A resumed run hears of such a call again, because it may be replaying the retry that was not made.
    """
    contract = call.contract
    # Setting a value twice does no harm. The resources of a request with an undo can stand for a whole service.
    is_undoable_request = call.own_key is not None and contract.undo is not None
    touches = resource_digests(contract, call.arguments)
    if not touches or sets_value(contract, touches) or is_undoable_request:
        return None
    answered = {each._step_id for each in calls if each.succeeded and not each.error}
    is_deduplicated = contract.duplicates != ALLOW or contract.call.idempotency is Idempotency.KEY
    found = None
    for each in calls:
        is_related = each.tool == called_as(contract) and each._touches and may_overlap(touches, each._touches)
        if not is_related or each.took_effect is False:
            continue
        if each._digest == digest and (is_deduplicated or each._call_id == call.tool_call_id):
            return None  # the call log recognises it
        has_failed = each.error or each._step_id in inherited  # a process that was killed has recorded no error
        if has_failed and each._step_id not in answered:
            found = each
    return found


def reworded_flow(
    call: Call, earlier: CallRecord, names: tuple[str, str], handle: WorkflowHandle, proceed: Callable[[Call], CallFlow]
) -> CallFlow:
    """Make `call`, unless the model must first hear what became of `earlier`. `names` has its names for both."""
    tool, name = names
    step = earlier._step_id
    has_probe = call.contract.probe is not None
    results = yield from resolve_flow(handle.config, _PROBE_WAIT_MS if has_probe else 0, at_once=True)
    took_effect = next((each.took_effect for each in results if each.step_id == step), False)
    if took_effect:
        output = None
        with suppress(Rejected):  # the ledger may lack the result
            output = unwrap_result((yield from proceed(replace(call, call_id=earlier._call_id, repeatable=False))))
        message = questions.SUCCEEDED_AFTER_ALL.format(tool=tool, earlier=name)
        raise EarlierCallDone(message, output, step=step)
    if took_effect is None and (has_probe or not earlier._is_error_text):
        message = questions.MAY_HAVE_SUCCEEDED.format(tool=tool, earlier=name)
        if call.contract.undo is None:
            raise EarlierCallUnknown(message, step=step)
        if call.contract.call.idempotency is Idempotency.KEY and not earlier._is_doubt_reported:
            earlier._is_doubt_reported = True
            raise EarlierCallUnknown(message + questions.IF_MEANT, step=step)
    return (yield from proceed(call))
