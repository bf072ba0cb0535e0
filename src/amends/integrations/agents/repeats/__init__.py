"""Handles a model that repeats a call of its own task. `journal` lists its attempts, and `writes` finds that call.

If the model repeats a call of a tool with declared side effects, it gets the recorded result and the tool does not run
again. For a tool without a contract, only the same tool-call id in the same model response is a repeat, so providers
that reuse ids such as `call_0` work as usual.

Repeats are found by the model's arguments within one task, before the framework converts them, so `"1"` and `1` can be
different calls. An equal call that arrives while the first is running gets an error. Declare `duplicates="allow"` if
equal calls should run again, for example when the tool sets a value back and has no `capture`. If the model can cancel
a booking and make it again, name its cancelling tool as the undo's `agent_tool`. Calls without ids always run.

A repeat runs again if the first call's effect is gone: the agent or one of its sub-agents has undone it with that
`agent_tool`, or has overwritten the value of a reversible tool. If a tool's `capture` takes `writes` from the input
alone, amends reads the value and also notices anyone else's change. Any other repeat could be a second charge, so it
does not run. The model is told so, and why the result may be out of date if it may. The caller finds the tool in
`Run.not_repeated` and in the notice. In a chat, the model is told to ask the user, whose reply begins a new task.

Through the MCP proxy, an overwrite with a before-image and a SQL statement always run again.
"""
