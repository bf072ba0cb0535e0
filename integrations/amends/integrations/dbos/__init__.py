"""Records the steps of DBOS workflows, and undoes them if the workflow fails, is cancelled or times out."""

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
