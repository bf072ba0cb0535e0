"""Rewind: takes back the successful workflows of an agent and a period, newest first.

Suppose that a bad release has changed customers' plans for an hour, and that every workflow succeeded. An operator
selects those workflows and gets a preview, which freezes them as the rewind's members. Once the operator starts the
rewind, a runner writes an ordinary rollback request to the ledger for each member. The processors and compensators then
run the undos, as they do after a failure.

What this package adds is the order. If one workflow changed a plan from A to B and the next from B to C, only undoing
the newer one first ends at A. So a member waits for the newer members that share a resource with it.

Start with `model`, which has the data, and then follow a rewind through its stages.

Previewing:
    service     The entry point. It previews a selection, and leaves workflows out.
    bulk        The entry point of bulk rollbacks and `amends contain`, which run as urgent rewinds.
    selection   Finds the workflows, and says which are out of reach.
    preview     Orders the members, and adds up what they would undo.
    records     Names the records that later workflows have used too.
    obstacles   Finds failed credentials checks, pauses and unserved lanes.

Starting, pausing and stopping:
    control     Applies an operator's request to the database, and drives the runners.
    controls    The pure rules for those changes of status.
    limits      What one operator may roll back without a second.

Running:
    runner      Follows the members' rollbacks, and writes the next requests.
    progress    The pure rules for which member may begin, and how far each has got.
    runs        Reads the members' present state.
    watch       Notices other workflows that use a member's resources meanwhile.

Storing and showing:
    storage     The tables that the console's replicas share.
    recovery    Rebuilds from the audit trail what the limits need after the database is lost.
    labels      The name and colour of each status.
    messages    The sentences that say what a rewind is doing.
    report      The rows of the CSV report.
"""
