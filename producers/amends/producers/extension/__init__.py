"""The internal interface through which integrations and the sandbox extend the producer. It may change in any release.

- **Join a workflow.** `configure` prepares a `workflow` before it is entered. `handle_of` returns the `WorkflowHandle`
  of an open one, and `find_handle` that of a runner. `unbind` lets the integration decide which code is inside it.
- **Run a flow.** `WorkflowHandle.run` and `run_async` perform the effects that a generator yields.
- **Observe a call and wrap its invocation.** `WorkflowHandle.runner` takes a `CallInterceptor`, which can replace a
  call's flow or give it a `CallObserver`.

`amends.producers.extension.model` has the data types, and can be imported by pure modules. import-linter keeps
integrations from importing the producer's other internal modules.
"""

from amends.producers.execution.drivers import unwrap_result
from amends.producers.execution.session import WORKFLOW_ID_BYTES_MAX
from amends.producers.execution.tool_runner import BareRunner
from amends.producers.extension.handle import WorkflowHandle
from amends.producers.extension.joining import configure, find_handle, handle_of, mark_as_run, unbind
from amends.producers.gating import Gate

__all__ = [
    "WORKFLOW_ID_BYTES_MAX",
    "BareRunner",
    "Gate",
    "WorkflowHandle",
    "configure",
    "find_handle",
    "handle_of",
    "mark_as_run",
    "unbind",
    "unwrap_result",
]
