"""The agent-side library, which records tool calls in the ledger so that they can be undone.

`workflow` opens a workflow and records every declared tool called inside it. `recorder` records any other side effect.
`receipt` and `undo` show and take back finished work. `once` keeps a job's choice for its retry.
"""

from typing import TYPE_CHECKING

from amends.producers.choices import once, once_async
from amends.producers.execution.default_runtime import default_runtime, set_default_runtime
from amends.producers.execution.runtime import Runtime
from amends.producers.flows.lifecycle import Failed, LeftOpen, Outcome, Succeeded, Turned, Unconfirmed
from amends.producers.lookup import look_up, look_up_async
from amends.producers.model.call_results import CallResult
from amends.producers.model.rollback_report import Story, WorkflowReport
from amends.producers.recorder import RecordedStep, Recorder, recorder
from amends.producers.reference import current_reference
from amends.producers.run_id import current_run_id
from amends.producers.standalone import use
from amends.producers.workflow import workflow
from amends.schemas._lazy_exports import install_lazy_exports
from amends.tools.errors import AlreadyDone

if TYPE_CHECKING:
    from amends.producers.settings import ProducerSettings
    from amends.producers.undoing.client import receipt, receipt_async, undo, undo_async
    from amends.producers.undoing.receipts import Change, Receipt

__all__ = [
    "AlreadyDone",
    "CallResult",
    "Change",
    "Failed",
    "LeftOpen",
    "Outcome",
    "ProducerSettings",
    "Receipt",
    "RecordedStep",
    "Recorder",
    "Runtime",
    "Story",
    "Succeeded",
    "Turned",
    "Unconfirmed",
    "WorkflowReport",
    "current_reference",
    "current_run_id",
    "default_runtime",
    "look_up",
    "look_up_async",
    "once",
    "once_async",
    "receipt",
    "receipt_async",
    "recorder",
    "set_default_runtime",
    "undo",
    "undo_async",
    "use",
    "workflow",
]

install_lazy_exports(
    __name__,
    {
        "amends.producers.settings": ("ProducerSettings",),  # it needs pydantic
        "amends.producers.undoing.client": ("receipt", "receipt_async", "undo", "undo_async"),
        "amends.producers.undoing.receipts": ("Change", "Receipt"),
    },
)
