"""The internal interface through which integrations and the sandbox extend the producer. It may change in any release.

- **Join a workflow.** `configure` prepares a `workflow` before it is entered. `handle_of` returns the `WorkflowHandle`
  of an open one, and `find_handle` that of a runner. `unbind` lets the integration decide which code is inside it.
- **Run a flow.** `WorkflowHandle.run` and `run_async` perform the effects that a generator yields.
- **Observe a call and wrap its invocation.** `WorkflowHandle.runner` takes a `CallInterceptor`, which can replace a
  call's flow or give it a `CallObserver`. A `HostedRuntime` wraps the tools of all of its workflows.

Two parts have their own modules: `model` has the data types, which pure modules can import, and `kafka` loads the Kafka
client. import-linter keeps integrations and the sandbox from importing the producer's other internal modules.
"""

from amends.producers.execution import clock
from amends.producers.execution.condition import SharedCondition
from amends.producers.execution.default_runtime import prepare_runtime
from amends.producers.execution.drivers import drive, in_own_thread, unwrap_result
from amends.producers.execution.session import (
    OBSERVING_WAITS_MS,
    WORKFLOW_ID_BYTES_MAX,
    Joining,
    check_id,
    recording_runtime,
)
from amends.producers.execution.task_lookup import Scan, TaskLookup
from amends.producers.execution.tool_runner import BareRunner
from amends.producers.extension.handle import WorkflowHandle
from amends.producers.extension.hosting import HostedRuntime, HostedWorkflow, ToolBody
from amends.producers.extension.joining import (
    configure,
    find_handle,
    find_interceptor,
    follow,
    handle_of,
    mark_as_run,
    pause_for_message,
    unbind,
    why_cannot_pause,
    will_stay_open,
)
from amends.producers.flows.lifecycle import Exclusive
from amends.producers.gating import Gate, GateRequest
from amends.producers.undoing.client import perform

__all__ = [
    "OBSERVING_WAITS_MS",
    "WORKFLOW_ID_BYTES_MAX",
    "BareRunner",
    "Exclusive",
    "Gate",
    "GateRequest",
    "HostedRuntime",
    "HostedWorkflow",
    "Joining",
    "Scan",
    "SharedCondition",
    "TaskLookup",
    "ToolBody",
    "WorkflowHandle",
    "check_id",
    "clock",
    "configure",
    "drive",
    "find_handle",
    "find_interceptor",
    "follow",
    "handle_of",
    "in_own_thread",
    "mark_as_run",
    "pause_for_message",
    "perform",
    "prepare_runtime",
    "recording_runtime",
    "unbind",
    "unwrap_result",
    "why_cannot_pause",
    "will_stay_open",
]
