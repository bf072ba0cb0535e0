"""The framework-neutral part of `protect`. An adapter connects it to one agent framework.

An adapter creates one `Protection` per `protect(...)` call and one `Run` per invocation. It passes each local tool call
through `Run.call`, and reports how the invocation ended.
"""

from amends.integrations.agents.adapter import Adapter, Answer, ToolCall, Verdict
from amends.integrations.agents.approvals.held_calls import ApprovalPending
from amends.integrations.agents.approvals.requests import ApprovalRequest
from amends.integrations.agents.approvals.waiting import wait_for_approvals, wait_for_approvals_async, watch_approvals
from amends.integrations.agents.ending import CallRecord, Ending
from amends.integrations.agents.errors import ApprovalOverdue, EarlierTaskOpen, NotProtected, RolledBack
from amends.integrations.agents.options import Options
from amends.integrations.agents.protection import Protection
from amends.integrations.agents.run import Run

__all__ = [
    "Adapter",
    "Answer",
    "ApprovalOverdue",
    "ApprovalPending",
    "ApprovalRequest",
    "CallRecord",
    "EarlierTaskOpen",
    "Ending",
    "NotProtected",
    "Options",
    "Protection",
    "RolledBack",
    "Run",
    "ToolCall",
    "Verdict",
    "wait_for_approvals",
    "wait_for_approvals_async",
    "watch_approvals",
]
