"""Notice that a job's retry has got the replay of a call that its earlier attempt's rollback has undone. No I/O.

Suppose that a job pays with the key `order-7`, fails, and is refunded. Its retry sends the same key, and the service
answers with the refunded payment. The only sign is that payment's id, which some services also give to a new object
after a deletion. So the call is rejected only if an idempotency key is among its unchanged arguments. Otherwise the
agent logs a warning.
"""

from __future__ import annotations

import logging

from amends.producers.model.effects import Raised, Result
from amends.producers.model.outcome import Call, NotDone
from amends.schemas.facts import StepEvent
from amends.schemas.rules.jobs import name_undone_call
from amends.tools.errors import Rejected

logger = logging.getLogger(__name__)

_CURE = 'Give each attempt of the job a new key: f"{key}-{amends.producers.current_run_id()}".'


class SpentKey(Rejected, NotDone):
    """The service has only replayed a response, so the call counts as refused."""

    what_to_do = _CURE


def unless_replayed(result: Result, outcome: StepEvent, call: Call, call_digest: str, undone_ids: str) -> Result:
    """Return a call's result, or an error in its place if it is a replay. See `UNDONE_IDS`."""
    undo = call.contract.undo
    may_remain = undo is None or (undo.commutes and undo.residue)  # such as an email, whose undo does nothing
    if may_remain or not outcome.generated_id or outcome.generated_id not in undone_ids:
        return result
    finding = f"{outcome.tool_name} in workflow {outcome.workflow_id!r} has returned an id that a rollback has undone"
    has_own_key = any("idempoten" in name.lower() and value for name, value in call.arguments.items())
    if has_own_key and name_undone_call(outcome.generated_id, call_digest) in undone_ids:
        return Raised(SpentKey(f"{finding}. It made nothing new, because its key was used before.", which="replay"))
    logger.warning("%s. If it sent an idempotency key of yours, it has made nothing new. %s", finding, _CURE)
    return result
