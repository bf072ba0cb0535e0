"""The framework-neutral part of `protect`. An adapter connects it to one agent framework.

A workflow needs a beginning, recorded steps and an outcome, and an agent framework provides none of them. Suppose that
a model books a flight, fails to book the car, and apologises. The framework returns normally, although the task is half
done. This package opens a workflow when the agent is invoked, records each tool call as a step, and judges the run when
it ends. Here it finds a failure that no later call has recovered, and fails the workflow, so the flight is cancelled.

A task is one workflow, and a run is one invocation of the agent. A task that pauses, as for an approval, takes several
runs, which may be in different processes. A thread is a conversation, and has one task after another. To follow the
common case, read `begin.start`, `call.tool_call` and `end.closing`.

The package follows the life of a turn. A part imports only from the rows below its own, which `lint-imports` checks.

| Part | Its job |
|---|---|
| `subagents` | Connects inner agents to their protections. |
| `protection` | Holds what all runs of one agent share. |
| `run` | Is one run, as an adapter and an application see it. |
| **`begin`** | Chooses the run's task, opens its workflow and deals with the thread's other tasks. |
| **`call`** | Makes each tool call, records its steps and recovers its failure. |
| **`end`** | Judges the run, pauses or ends its workflow, and completes the notice. |
| `state` | Holds what those three share. |
| `repeats`, `approvals` | Know which calls were already made, and which wait for an operator. |
| `conversation` | Reads the thread's other tasks, and the notes that a run leaves for the next. |
| `writes` | Lists the writes that a new call is compared with. |
| `tools` | Decides how each tool is recorded. |
| `base`, `errors` | Define the shared types, the options and the rule for success. |

The tool loop and every framework's `protect` are built on three classes in `amends.integrations.agents`:

- An `Adapter` says what the framework's results and exceptions mean, as a `Verdict`.
- A `Protection` holds the tools and the options of one agent. Create one per `protect(...)` call.
- A `Run` is one invocation. Pass each tool call through `Run.call` or `Run.call_async`. If that returns an `Answer`,
  give its `text` to the model in place of the framework's result.

Report every way in which the framework ends a run unfinished with `Run.give_up`, and every interrupt with `Run.pause`.
For threads and resuming, give `Protection.run` a task id, and have the framework store `Run.task` once the run has
started. A call's `turn` must differ between model responses, and stay the same when a response is resumed. To test an
adapter against the shared suite, add a driver to `tests/frameworks/drivers/`.

If the framework can pause at a call, set `ToolCall.can_pause`. `Run.call` then raises `ApprovalPending` for a call that
waits for an operator. Call `Run.check`, raise the framework's interrupt, and give its answer to `Run.take_answer`
before the call is made again.
"""

from amends.integrations.agents.approvals.held_calls import ApprovalPending
from amends.integrations.agents.approvals.requests import ApprovalRequest
from amends.integrations.agents.approvals.waiting import wait_for_approvals, wait_for_approvals_async, watch_approvals
from amends.integrations.agents.base.adapter import Adapter, Answer, ToolCall, Verdict
from amends.integrations.agents.base.ending import CallRecord, Ending
from amends.integrations.agents.base.options import Options
from amends.integrations.agents.call.undo_tool import undo_last_request
from amends.integrations.agents.conversation.messages import Turn, answering
from amends.integrations.agents.conversation.notices import NoticeItem
from amends.integrations.agents.errors import ApprovalOverdue, EarlierTaskOpen, NotProtected, RolledBack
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
    "NoticeItem",
    "Options",
    "Protection",
    "RolledBack",
    "Run",
    "ToolCall",
    "Turn",
    "Verdict",
    "answering",
    "undo_last_request",
    "wait_for_approvals",
    "wait_for_approvals_async",
    "watch_approvals",
]
