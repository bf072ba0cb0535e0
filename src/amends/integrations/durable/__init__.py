"""The engine-neutral part of the adapters for durable execution engines.

An adapter passes each attempt of an activity through `Activities.run`, which joins the amends workflow but never ends
it. A `Watcher` asks the engine about each open workflow, and renews its lease or reports its outcome.

A call's id comes from the engine's activity id, so a retry or replay finds the same step. An expired lease only opens
an incident.

The watcher asks about an idle workflow at least four times per lease, so raise `lease` if thousands of workflows sleep
for days.
"""

from amends.integrations.durable.activities import Activities, is_retryable
from amends.integrations.durable.arguments import name_arguments, split_arguments
from amends.integrations.durable.model import Activity, Callers, Execution, State
from amends.integrations.durable.options import Options
from amends.integrations.durable.reports import end_workflow
from amends.integrations.durable.watcher import Watcher

__all__ = [
    "Activities",
    "Activity",
    "Callers",
    "Execution",
    "Options",
    "State",
    "Watcher",
    "end_workflow",
    "is_retryable",
    "name_arguments",
    "split_arguments",
]
