"""The beginning of a turn. Read the modules in this order.

- `arrival` places a new run among the runs around it, and gives it a provisional task.
- `start` opens its workflow, with the task that `task_choice` finds.
- `history` reads what earlier processes have done, if the run resumes their workflow.
- `other_tasks` waits for the thread's other tasks, and writes the note that tells the model of them.

`retries` answers an adapter's questions about a task before it resumes that task.
"""
