"""Protects LangChain agents and LangGraph graphs.

`protect` takes the result of `create_agent`, or any compiled graph with a `ToolNode`, also in a subgraph. It returns a
copy and leaves the original unchanged. The copy is a compiled graph too: `invoke`, `stream`, `batch`, their async
versions, `astream_events` and `with_config` are all protected, and you can use it as a node. A graph that you compile
again from its `builder` is not protected.

- Calls are recorded inside the tool, after middleware and validation. amends therefore sees a reviewer's edits, and a
  tool's exception before any handler turns it into a message. An error that middleware adds is no failure. Undo
  expressions read the tool's return value, parsed if it is JSON text. `output.artifact.id` reads from its artifact, and
  `output.update.id` from the state update of its `Command`. `output.id` looks there too if the content has no `id`.
- Early endings are the limits of `ModelCallLimitMiddleware` and `create_react_agent`, a model error that middleware or
  a node swallows, and a truncated, refused or unparsable answer. So is a call with declared side effects that
  `ToolCallLimitMiddleware` blocks or that the graph leaves unanswered. A subgraph's early ending fails the run, unless
  it only reads or finishes on a later try. Any other jump to the end by your own middleware is a normal ending.
- Pauses are `interrupt()` in a tool or a node, `HumanInTheLoopMiddleware`, and breakpoints. Resume with
  `Command(resume=...)` or `None`. LangGraph then runs the interrupted tool again from its start, so call `interrupt()`
  before the tool changes anything, and declare `interrupts_before_acting=True`. Malformed `decisions` raise an
  exception, which rolls the task back. A finished call in the same `ToolNode` is answered from the record, without its
  artifact or the state update of its `Command`.
- Operators: An approval is an interrupt in the form of `HumanInTheLoopMiddleware`'s, with the `workflow_id` and the
  `approvals` added. Answer with `decisions`, or with `"approve"` or `"reject"` for all of its calls. An edit or any
  other answer pauses the run again.
- Tasks: A `Command` continues the thread's task. So does an input of only tool results at a pause, which declines
  the waiting calls that it answers. Any other input starts a task, whose id is stored in the checkpoint's
  metadata as `amends_task`. A server's retry of a run, under the same `run_id`, continues its task. A task that is kept
  open needs a checkpointer. New input continues it, and `None` resumes it after an exception.
- Retry: After a complete rollback, `None` or a retried run begins a new task at the checkpoint before the first undone
  call, or at the task's beginning if the messages do not show every such call. Plain nodes after that point run again.
  It raises `RolledBack` instead after an operator's rollback, if it could be the late answer to a pause, if a later
  message or `update_state` would be lost, if `durability="exit"` has stored no such checkpoint, or in a subgraph.
- Branches: A run from an earlier checkpoint is a new task, and undoes no finished one. Its model and its notice are
  told of the calls that are in effect although the branch does not show them.
- Notes about such calls, and about undone ones, are stored in `messages`, as a `HumanMessage` with `amends_note` in its
  `additional_kwargs` and an id that begins with `do-not-render-`. A graph with another kind of input gets only the
  notice, and so does a replay from a model's response or of `messages` that have no reducer.
- Streams: After a model's answer without tool calls, or an interrupt, amends holds back items until the graph ends or
  starts another model or tool call. Earlier tokens arrive at once. If your graph does not end in a message, read its
  stream to the end. If the reader of a chat leaves early, the turn succeeds if its answer is stored all the same.
- Subgraphs that are nodes belong to the same workflow. A graph that a node's function or a tool calls is a sub-agent,
  and its failure in a node's function raises `RolledBack` there. Inside a tool with declared side effects it needs its
  own `protect`, or else amends raises `NotProtected` before its tools run.
- deepagents: `task` needs no contract if every sub-agent is a compiled graph or a plain specification. The file tools
  and `execute` need none with the default `StateBackend`. With any other backend they are unclassified until you give
  them contracts. The tools for remote asynchronous sub-agents are unclassified too.

amends cannot see side effects in the code of nodes and middleware. If a node calls a tool itself, outside a `ToolNode`,
amends logs a warning and records the call only if the function has a decorator.
"""

from amends.integrations._extras import needs_extra

with needs_extra("langchain"):
    from amends.integrations.langchain.graph import protect

__all__ = ["protect"]
