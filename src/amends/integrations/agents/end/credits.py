"""Decides which calls of a sub-agent that has succeeded count for its parent's verdict. No I/O.

The parent records each of them as a step without an effect, so that it still counts after a resume. Undoing the call
is left to the child workflow.
"""

from __future__ import annotations

from collections.abc import Sequence

from amends.integrations.agents.base.ending import REPEAT, Alternatives, CallRecord


def find_credits(
    calls: Sequence[CallRecord],
    parent_calls: Sequence[CallRecord],
    required: Alternatives,
    alternatives: Alternatives,
    *,
    has_rule: bool,
) -> list[CallRecord]:
    """Return each successful call that is required or could recover a failure of the parent.

    With `has_rule`, the user's own function reads the parent's calls, so every successful call counts.
    """
    failed = {call.tool for call in parent_calls if not call.succeeded}
    wanted = failed.union(*required.values(), *(alternatives.get(name, ()) for name in failed))
    made = (call for call in calls if call.succeeded and not call._step_id.startswith(REPEAT))
    steps = {call._step_id or call.tool: call for call in made}
    return [call for call in steps.values() if has_rule or call.tool in wanted]
