"""Protects LangChain agents and LangGraph graphs.

docs/reference/frameworks.md has the usage and the limits. These are the details that it leaves out:

- Calls are recorded inside the tool, after middleware and validation. amends therefore sees a reviewer's edits, and a
  tool's exception before any handler turns it into a message. An error that middleware adds is no failure. `output.id`
  also looks in the artifact and the state update if the content has no `id`.
- A call in a node's own thread that has only the node's `config` is left to an operator as `TOOL.unrecorded`.
- Early endings are the limits of `ModelCallLimitMiddleware` and `create_react_agent`, a model error that middleware or
  a node swallows, and a refused or unparsable answer. So is a call with declared side effects that
  `ToolCallLimitMiddleware` blocks or that the graph leaves unanswered. A subgraph's early ending fails the run, unless
  it only reads or finishes on a later try.
- Pauses are `interrupt()` in a tool or a node, `HumanInTheLoopMiddleware`, and breakpoints.
- An operator's approval is an interrupt in the form of `HumanInTheLoopMiddleware`'s, with the `workflow_id` and the
  `approvals` added. An edit or any other answer pauses the run again.
- A `Command` continues the thread's task, and so does a server's retry of a run under the same `run_id`. Input that
  does not answer a pause starts a task, whose id is stored in the checkpoint's metadata as `amends_task`. New input
  continues a task that is kept open, and `None` resumes it after an exception.
- Retry begins at the task's beginning if the messages do not show every undone call. It raises `RolledBack` after an
  incomplete rollback or an operator's, if it could be the late answer to a pause, if a later message or `update_state`
  would be lost, if `durability="exit"` has stored no such checkpoint, or in a subgraph. With early releases of
  LangGraph 1.2, a deep agent's retry leaves the abandoned response in its stored messages.
- The note is a `HumanMessage`. It also names calls that a killed server has not saved. A replay from a model's response
  gets none.
- After a model's answer without tool calls, or an interrupt, a stream holds back items until the graph ends or starts
  another model or tool call. If the reader leaves, a chat keeps its stored answer only if no other node follows.
- Subgraphs that are nodes belong to the same workflow. A graph that a node's function or a tool calls is a sub-agent,
  and its failure in a node's function raises `RolledBack` there. Inside a tool with declared side effects it needs its
  own `protect`, or else amends raises `NotProtected` before its tools run.
- In deepagents, `task` needs no contract if every sub-agent is a compiled graph or a plain specification.
- Resuming with malformed `decisions` rolls the task back.
- If a chat's graph has no `messages` with a reducer, the note is added to that turn's requests of a LangChain model,
  and is not stored.
- If Stop has left a stored call without a result, amends adds one to each later request of a LangChain model, which
  says what became of the call. The checkpoint does not change.
- LangChain rejects an annotated `ToolRuntime`, so `Recorded` cannot be used on one.
"""

from amends.integrations._extras import needs_extra

with needs_extra("langchain"):
    from amends.integrations.langchain.graph import protect

__all__ = ["protect"]
