"""What an adapter needs to run an unprotected inner agent as a child workflow. See `Protection.for_child`.

Each time that a protected agent gives a task to another agent of the same framework, that agent runs as a child
workflow with the same contracts. A hand-off, after which control does not return, stays in the same workflow.

- If the parent is rolled back, the sub-agent's calls are undone too, even if it has finished.
- If the sub-agent fails, only its calls are undone. The parent's model receives an error instead of its answer, and the
  parent can still succeed.
- If the sub-agent raises an exception, its calls are undone, and the framework handles the exception as usual.
- If the sub-agent is cancelled, as by a timeout, its calls are undone before the parent's next effect or its success.
- If the sub-agent pauses, both workflows are paused, provided that the framework passes the pause on. A parent that
  ends while its sub-agent is paused fails, also after a resume.

To make the parent depend on a sub-agent, name the delegating tool or one of the sub-agent's tools in `requires`. The
calls of a sub-agent that has succeeded count for `requires` and `succeeded`, and can recover the parent's failures. The
other options apply to the sub-agent too, except `keep_open`, `workflow_id`, `on_end` and `on_rollback`. To give it
options of its own, protect it separately. It is then still a child, but its calls do not count for the parent, and its
failure raises `RolledBack` in the tool that started it.

A job that is delegated twice has its effects once: an equal call by the parent or a later sub-agent is a repeat. If an
`agent_tool` or another write may have reverted the first call, the tool runs again and amends logs a warning. An equal
call also runs twice in sub-agents that run at the same time, or if one of the agents has its own `protect`. A rollback
undoes both calls, and amends logs a warning if both agents succeed. Calls that a tool's own code makes are not
compared.

An agent can undo another agent's call with the undo's `agent_tool`, and a rollback of the task does not undo that call
twice. If it is unclear whether the call was undone, an operator decides. An irreversible `agent_tool` call still opens
an incident in a rollback. The rules for undos that overlap, and their limit, apply (see docs/guide/tools.md).

A framework's own tools for delegation, hand-offs and to-do lists need no contract. amends recognises them by their
code, so a tool of yours with the same name is an ordinary tool. If you wrote the tool that delegates or hands off, give
it a contract with `effect="none"`. If that tool declares side effects instead, its own undo must cover the inner agent,
which then does not become a child, except in OpenAI Agents.

Warnings, the gate and `amends check` cover the sub-agents that the agent holds or that a tool's code names. An agent
that a tool builds is found when it runs. An agent of another framework needs its own `protect`, or else only its
decorated tools and intercepted requests are recorded. `protect` warns of one that a tool without effects names. It
cannot see one that the tool builds, so amends also warns once if the process has imported another framework's agents.

After a resume, a sub-agent's call that is only similar to an earlier one is not questioned.
"""
