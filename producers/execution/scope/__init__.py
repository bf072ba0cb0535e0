"""The state of one open workflow in this process.

`Scope` performs the effects that flows request. It has three parts, which share its lock:

- `status` knows what the processor has reported, and has the conditions for which flows wait.
- `heartbeats` knows which leases to keep alive.
- `events` knows what the scope has written and read, and so which calls the workflow has made.

A part refers only to the parts above it in this list, so an ended scope is freed without a garbage collection.
"""

from amends.producers.execution.scope.effects import EVENT_EFFECTS, Scope

__all__ = ["EVENT_EFFECTS", "Scope"]
