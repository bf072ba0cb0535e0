"""Record the activities of Temporal workflows, and roll them back when a workflow does not complete.

Pass `AmendsPlugin(contracts=[...])` in the `plugins` of every `Worker`. A contract's name is the activity type.
Synchronous, asynchronous and local activities all work, in parallel and on any worker. In a process pool, only
contracts by name apply, because tools there cannot reach their workflow.

Each worker also runs a watcher for its whole namespace. To run that elsewhere, pass `watch=False`, and `await
amends.integrations.temporal.watch(client)` in another process. Workers and watchers must be allowed to describe
workflows and read their histories.

The amends workflow id is `temporal/<namespace>/<workflow id>/<first run id>`. If that exceeds 512 bytes, Temporal's
workflow id is left out. amends' errors reach the workflow as an `ApplicationError` whose `type` is the class name.

- Continue-as-new stays in the same workflow, so a failure undoes all its runs. It grows with every step; do not use the
  plugin for workflows that never end.
- A workflow retry, a cron run, or a reused workflow id is a new workflow. A retry or cron run first waits for the undos
  of the failed run, except those that need an operator. Before you reuse an id, wait for them yourself with `look_up`.
- A retry of a run that was continued as new fails with `WorkflowTurned`, because the earlier runs are rolled back.
- A reset of a running workflow stays in the same workflow. An activity that is repeated in the same position with the
  same arguments returns its recorded result. Other effects from after the reset point stay, unless the workflow is
  rolled back.
- After a reset of a closed workflow, new effects are refused once the watcher has reported the outcome. If the workflow
  was rolled back or has been evicted, the run fails even without an activity. Start a new workflow instead.
- A child that another workflow finds already started is shared with that workflow.
- A child that a client joins with `USE_EXISTING`, signal-with-start or update-with-start is shared with the calling
  activity's workflow, or with an unknown caller outside activities.
- A child workflow is undone with its parent, and alone if it fails. With `ParentClosePolicy.ABANDON`, it is
  independent.
- An activity with a contract whose result the completed workflow never received is undone alone, even if it succeeded
  after its timeout. For a local activity, only the ledger's record counts.
- An activity outside a workflow fails with `OutsideWorkflow` if it has declared side effects.

Temporal keeps no list of the callers that join a child, so they record themselves. For a client, that needs the plugin
in `Client.connect(..., plugins=[...])` instead of in the `Worker`. A join goes unseen without it. If a child ended so
long ago that Kafka has compacted its status record away, a join is only logged as a warning.

The plugin adds the local activity `amends-check` to the end of a reset or retried run, and after a child start that
finds its id taken. Pass the plugin to a `Replayer` of such histories. A first run that an operator rolls back after its
last activity still completes in Temporal.
"""

from amends.integrations._extras import needs_extra

with needs_extra("temporal"):
    from amends.integrations.temporal._plugin import AmendsPlugin, watch

__all__ = ["AmendsPlugin", "watch"]
