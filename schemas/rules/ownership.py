"""How a protected agent's run takes a workflow without taking it from a live owner.

A STARTED with `on_existing=resume` always takes the workflow over, which a redelivered job needs. A protected run
writes `on_existing=acquire` instead, and the processor's `is_free_for` accepts that only in these cases:

| The workflow | The STARTED is accepted if |
|---|---|
| is paused | `paused_by` names the scope that paused it, so that it cannot take a later pause |
| was cancelled, awaits an agent, or has been silent for half its lease | always |
| is in any state, and the STARTED has `silent_since` | no agent has written at or after that offset |

A refused STARTED renews no lease. Its status record names the owner, who answers with a heartbeat. The newcomer waits
`ANSWER_MS`, at most half a lease, and writes a second STARTED with the offset of its first as `silent_since`. So a run
whose owner was killed continues within seconds, and one whose owner is alive is refused. A refused run writes
nothing else, so a reader of the ledger knows an accepted STARTED by a later event of its instance.

Silence can mislead, as when the owner is frozen. An owner that has been replaced therefore stops at its next call, and
its successor waits for the outcome of a call in progress. For the same reason, so short a silence never fails a
workflow: only its lease does. An Undo asks in the same way (`schemas.rules.undo_requests`), but has the user's word.
"""

from __future__ import annotations

RESUME = "resume"
ACQUIRE = "acquire"

ANSWER_MS = 3_000
