"""Hold a process to a share of a core, as a container's CPU limit does."""

from __future__ import annotations

import contextlib
import signal
import subprocess
import threading
import time
from collections.abc import Iterator

from bench.processes import own_cpu_s

CHECK_EVERY_S = 0.003
SAVES_FOR_S = 0.1
"""An idle process can save up its share of this much time."""


@contextlib.contextmanager
def throttled(process: subprocess.Popen[bytes], share: float) -> Iterator[None]:
    """Stop a child process whenever it has used more than its share of the time.

    The pauses follow its CPU clock. With a fixed duty cycle, it would get less on a busy machine than on an idle one.
    """
    is_over = threading.Event()

    def hold() -> None:
        credit_s, checked_at, used_s = 0.0, time.monotonic(), own_cpu_s(process.pid)
        while not is_over.wait(CHECK_EVERY_S) and process.poll() is None:
            now, now_used_s = time.monotonic(), own_cpu_s(process.pid)
            credit_s = min(share * SAVES_FOR_S, credit_s + share * (now - checked_at) - (now_used_s - used_s))
            checked_at, used_s = now, now_used_s
            if credit_s < 0:
                process.send_signal(signal.SIGSTOP)
                is_over.wait(-credit_s / share)
                process.send_signal(signal.SIGCONT)

    thread = threading.Thread(target=hold, name="throttle", daemon=True)
    thread.start()
    try:
        yield
    finally:
        is_over.set()
        thread.join()
