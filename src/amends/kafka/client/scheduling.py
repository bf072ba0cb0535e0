"""Keep librdkafka's threads from preempting the thread that wakes them.

On a busy Linux machine, a thread that wakes up usually takes the core of the thread that woke it. Each `produce` would
then switch to the client's network thread, which would send that one record in a request of its own. A thread with the
`SCHED_BATCH` policy gets the same share of the CPU and still starts at once on an idle core, but does not preempt
others. Records therefore accumulate exactly when the CPU is scarce.
"""

from __future__ import annotations

import contextlib
import os
import sys
from collections.abc import Iterator


@contextlib.contextmanager
def without_preemption() -> Iterator[None]:
    """Give `SCHED_BATCH` to the threads that the block starts, and to their descendants.

    New threads inherit the policy, so the calling thread has it during the block. Nothing changes if that thread has a
    policy other than the default, or if the system does not allow the change.
    """
    changed = _change_policy(to_batch=True)
    try:
        yield
    finally:
        if changed:
            _change_policy(to_batch=False)


def _change_policy(*, to_batch: bool) -> bool:
    if sys.platform == "linux":
        old, new = (os.SCHED_OTHER, os.SCHED_BATCH) if to_batch else (os.SCHED_BATCH, os.SCHED_OTHER)
        with contextlib.suppress(OSError):
            if os.sched_getscheduler(0) == old:
                os.sched_setscheduler(0, new, os.sched_param(0))
                return True
    return False
