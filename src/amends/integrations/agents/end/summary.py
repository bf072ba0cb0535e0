"""Sums up a run for the rules that judge it."""

from __future__ import annotations

from amends.integrations.agents.base.ending import CallRecord, Ending, find_missing, find_unrecovered
from amends.integrations.agents.state.context import RunContext


def build_ending(
    run: RunContext, calls: tuple[CallRecord, ...], error: Exception | None = None, gave_up: str = ""
) -> Ending:
    """Return the run as the rules see it, with these calls."""
    toolbox = run.toolbox
    is_clean = all(call.succeeded for call in calls)
    unrecovered = () if is_clean else find_unrecovered(calls, toolbox.optional(), toolbox.alternatives())
    missing = tuple(find_missing(calls, toolbox.required())) if run.settings.requires else ()
    result = run.reports.result
    has_rule = run.settings.keep_open or run.settings.succeeded  # only the user's rules read the text
    has_reader = has_rule and error is None and result is not None
    text = run.adapter.final_text(result) if has_reader else ""
    return Ending(result, calls, unrecovered, gave_up, error, text, missing)
