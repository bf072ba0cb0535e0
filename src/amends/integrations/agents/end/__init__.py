"""The end of a turn. `closing` ends the workflow, and asks the other modules in this order.

- `causes` finds the exception that ends the run, if there is one, and `pauses` lets the run be resumed.
- `verdict` decides whether a run that has returned succeeds, fails or stays open. The rules read its `summary`.
- `notice` completes what the user is told.
- `parents` gives the calls of an inner agent to the run around it, and `credits` chooses those that count there.
"""
