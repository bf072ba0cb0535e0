"""The producer's data types, effects and pure rules that integrations use. No I/O, so pure modules can import this."""

from amends.producers.deduplication.known_steps import can_fetch, decoded_contract
from amends.producers.flows.child_workflows import KnownChildren, ParentReference
from amends.producers.flows.gate import UNDECLARED_ACTIVITY
from amends.producers.flows.intent import ScopeConfig, workflow_event
from amends.producers.flows.missing_effects import is_cancelled_flow, is_gone_flow
from amends.producers.flows.preflight import Preflight
from amends.producers.flows.tool_call import fetch_flow
from amends.producers.flows.verdict import probe_flow, resolve_flow
from amends.producers.model.call_results import CallResult, CallResults, Tracking
from amends.producers.model.effects import (
    Acknowledged,
    AskPreflight,
    AwaitPendingWrites,
    AwaitProcessed,
    AwaitStatus,
    CallFlow,
    Effect,
    LoadHistory,
    QueueEvent,
    Raised,
    ReadHistory,
    ReadImage,
    Result,
    Returned,
    StatusView,
    Unwritten,
    Write,
)
from amends.producers.model.error_messages import (
    ROLLBACK_PHASES,
    has_live_owner,
    not_written,
    success_not_written,
    workflow_rolled_back,
)
from amends.producers.model.hidden_arguments import hide_arguments
from amends.producers.model.interceptor import CallInterceptor, CallObserver
from amends.producers.model.ledger import (
    NEWEST,
    OLDEST,
    History,
    HistoryGone,
    Ledger,
    Listener,
    OnWritten,
    filter_by_run,
)
from amends.producers.model.outcome import Call, Inconclusive, NotDone, Reported, failure
from amends.producers.model.rollback_report import build_workflow_report, build_workflow_story, is_rollback_over
from amends.producers.model.savepoints import LedgerPosition, is_rolled_back
from amends.producers.undoing.flow import Undoing
from amends.producers.undoing.later_calls import list_words
from amends.producers.undoing.receipts import read_label
from amends.producers.undoing.turns import find_tries
from amends.producers.undoing.work import Request, Work
from amends.schemas.rules.threads import has_changes, order_of
from amends.tools.definition.handlers import qualified_name

__all__ = [
    "NEWEST",
    "OLDEST",
    "ROLLBACK_PHASES",
    "UNDECLARED_ACTIVITY",
    "Acknowledged",
    "AskPreflight",
    "AwaitPendingWrites",
    "AwaitProcessed",
    "AwaitStatus",
    "Call",
    "CallFlow",
    "CallInterceptor",
    "CallObserver",
    "CallResult",
    "CallResults",
    "Effect",
    "History",
    "HistoryGone",
    "Inconclusive",
    "KnownChildren",
    "Ledger",
    "LedgerPosition",
    "Listener",
    "LoadHistory",
    "NotDone",
    "OnWritten",
    "ParentReference",
    "Preflight",
    "QueueEvent",
    "Raised",
    "ReadHistory",
    "ReadImage",
    "Reported",
    "Request",
    "Result",
    "Returned",
    "ScopeConfig",
    "StatusView",
    "Tracking",
    "Undoing",
    "Unwritten",
    "Work",
    "Write",
    "build_workflow_report",
    "build_workflow_story",
    "can_fetch",
    "decoded_contract",
    "failure",
    "fetch_flow",
    "filter_by_run",
    "find_tries",
    "has_changes",
    "has_live_owner",
    "hide_arguments",
    "is_cancelled_flow",
    "is_gone_flow",
    "is_rollback_over",
    "is_rolled_back",
    "list_words",
    "not_written",
    "order_of",
    "probe_flow",
    "qualified_name",
    "read_label",
    "resolve_flow",
    "success_not_written",
    "workflow_event",
    "workflow_rolled_back",
]
