"""Record the activities of Temporal workflows, and roll them back when a workflow does not complete.

docs/guide/durable-engines.md has the usage and the limits. These are the details that it leaves out:

- A contract's name is the activity type. Local activities are recorded too. In a process pool, only contracts by name
  apply, because tools there cannot reach their workflow.
- A worker's watcher covers its whole namespace. To run it elsewhere, pass `watch=False`, and await `watch(client)` in
  another process.
- If the amends workflow id exceeds 512 bytes, Temporal's workflow id is left out.
- A retry or cron run is a new workflow, and does not wait for undos that need an operator. A retry of a run that was
  continued as new fails with `WorkflowTurned`, because the earlier runs are rolled back.
- A reset of a running workflow stays in the same workflow. An activity that is repeated in the same position with the
  same arguments returns its recorded result.
- After a reset of a closed workflow, new effects are refused once the watcher has reported the outcome. If the workflow
  was rolled back or has been evicted, the run fails even without an activity.
- A child that a client joins with `USE_EXISTING`, signal-with-start or update-with-start is shared with the calling
  activity's workflow, or with an unknown caller outside activities. Temporal keeps no list of such callers, so they
  record themselves, with the plugin in `Client.connect` instead of in the `Worker`. If Kafka has compacted the child's
  status record away, a join is only logged as a warning.
- An activity with a contract whose result the completed workflow never received is undone alone, even if it succeeded
  after its timeout. For a local activity, only the ledger's record counts.
- An activity outside a workflow fails with `OutsideWorkflow` if it has declared side effects.
- The plugin adds the local activity `amends-check` to the end of a reset or retried run, and after a child start that
  finds its id taken. That is why a `Replayer` needs the plugin.
- After a rollback by an operator, later activities fail with `WorkflowTurned`. If there are none, the workflow can
  still complete in Temporal.
"""

from amends.integrations._extras import needs_extra

with needs_extra("temporal"):
    from amends.integrations.temporal._plugin import AmendsPlugin, watch

__all__ = ["AmendsPlugin", "watch"]
