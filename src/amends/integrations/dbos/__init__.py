"""Records the steps of DBOS workflows, and undoes them if the workflow fails, is cancelled or times out.

docs/guide/durable-engines.md has the usage and the limits. These are the details that it leaves out:

- Each `@DBOS.step` and `DBOS.run_step` is recorded. DBOS has no interceptors, so `protect` wraps three of its private
  functions, and raises `NotProtected` if a release has changed their parameters.
- The watcher reads the system database. To keep one running while the application is down, start `protect(name=...,
  client=DBOSClient(...))` in another process.
- The statuses `ERROR`, `CANCELLED` and `MAX_RECOVERY_ATTEMPTS_EXCEEDED` start a rollback. If a workflow is deleted
  before the watcher has seen its outcome, the effects stay, and an `agent_silent` incident opens.
- A child is shared if a workflow starts it with an id or deduplication id that exists, or gets the result of another
  workflow's child. Its callers are found by a scan of DBOS's table of steps. If code outside a workflow gets the
  result, an operator decides on the child's rollback, but such a caller goes unseen in a process without `protect`.
- Without `retries_allowed=True`, a step also fails while its outcome is being probed after a crash. Errors that a retry
  cannot fix, such as `WorkflowTurned`, are never retried.
- If you resume, recover or rewind a workflow that was rolled back, it raises `WorkflowTurned` at its next step or its
  end. So does a start with the same id, if its stored success has been rolled back since.
- If you rewind a workflow that has succeeded, or delete it and reuse its id, its steps raise `Rejected`. Until the
  watcher has seen that success, they return their earlier results instead.
- A fork from step 1 has new keys, and first waits for the original's undos. A fork from a later step raises
  `WorkflowTurned` at its next step or its end, unless the original has succeeded.
- amends warns of a datasource, because its transactions are not undone. Write in a step with a contract instead.
- If the original has succeeded, a fork's rollback undoes only the fork's own steps.
"""

from __future__ import annotations

from typing import Unpack

from amends.integrations._extras import needs_extra
from amends.integrations.durable import Activities, Options, Watcher
from amends.integrations.durable.naming import build_prefix
from amends.tools.definition.durations import Duration

with needs_extra("dbos"):
    from dbos import DBOS, DBOSClient

    from amends.integrations.dbos._hooks import install_hooks
    from amends.integrations.dbos._status import Workflows

__all__ = ["protect"]


def protect(
    *, name: str, client: DBOSClient | None = None, interval: Duration = "1s", **options: Unpack[Options]
) -> Watcher:
    """Record every DBOS step that this process runs from now on. Call it before `DBOS.launch()`.

    A second call replaces the first.

    Args:
        name: A name that is the same in all processes of one system database, and differs for each other database.
        client: Reads the system database, in a process that runs the watcher without launching DBOS.
        interval: How often the watcher asks about an active workflow.
        options: See `amends.integrations.durable.Options`.

    Returns:
        The watcher, which has not started. Without a running watcher, no workflow succeeds or is rolled back.

    Raises:
        NotProtected: This release of DBOS is not supported.
    """
    activities = Activities(options)
    workflows = Workflows(build_prefix("dbos", name), client or DBOS, activities)
    watcher = Watcher(
        workflows.prefix,
        workflows.find_execution,
        interval=interval,
        lease=options.get("lease"),
        runtime=options.get("runtime"),
        find_callers=workflows.find_callers,
        note_rollback=workflows.note_rollback,
    )
    install_hooks(activities, workflows)
    return watcher
