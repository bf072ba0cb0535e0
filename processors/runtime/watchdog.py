"""The watchdog, which exits the process when it has lag and makes no progress.

A stuck state machine, a client call that never returns, or a single stalled partition cannot be repaired from inside
the process and raises no error. The watchdog therefore exits with a message, so that the supervisor restarts the
process or the group reassigns its partitions. An unreachable broker does not trigger it, because a restart would not
help.

A checkpoint that never finishes does trigger it, even while events are being applied, because the next owner's backlog
would keep growing.

The Kafka client's own threads keep a hung process in its group, so the exit must depend on neither a writable log nor
the GIL. If the watchdog's thread cannot run at all, `faulthandler` prints every thread's stack and exits with code 1.
"""

from __future__ import annotations

import faulthandler
import os
import sys
import threading
import traceback
from collections.abc import Callable, Iterable
from dataclasses import dataclass, field
from typing import NoReturn

from amends.processors.output.backlog import Backlog

EXIT_CODE = 71
COMMIT_HANGS = "have not finished in"
"""The words that tell a stuck commit from the other stalls in the exit message."""
LAST_WORDS_S = 5.0
"""How long the exit waits for its message to be written."""
FROZEN_MAX_S = 300.0
"""How much later than planned the watchdog's thread may wake up before `faulthandler` ends the process."""
_STDERR = 2


@dataclass(frozen=True, slots=True)
class Progress:
    """An engine's progress as last reported by its loop. The field names are `/healthz` keys."""

    turns: int = 0  # loop iterations
    folded: int = 0  # events applied since startup
    kept: int = 0  # checkpoints committed since startup
    lag: int | None = None  # events not yet applied; None if the broker was unreachable
    partitions: tuple[int, ...] = ()  # partitions being processed
    taking: tuple[int, ...] = ()  # partitions being recovered
    restored: int = 0  # changelog records read since startup
    unconfirmed: int = 0
    emitted: int = 0
    refused: int = 0  # checkpoints rejected because the partition has another owner
    aborted: int = 0
    waiting: tuple[tuple[int, int, int], ...] = ()
    """For each partition whose end offset is known: its number, its next offset and its lag."""
    committing: tuple[tuple[int, int], ...] = ()  # commits in progress, as partition and sequence number
    backlogs: tuple[Backlog, ...] = field(default=(), repr=False)  # only for the metrics, and not in `/healthz`
    replayed: int = 0  # ledger records read again since startup, to rebuild evicted workflows


class Watchdog:
    """Detects a stall in a sequence of progress reports. It reads no clock and does no I/O."""

    def __init__(self, stall_ms: int) -> None:
        self._stall_ms = stall_ms
        self._last: Progress | None = None
        self._looped_at_ms = 0
        self._moved_at_ms = 0
        self._committing_since_ms: dict[tuple[int, int], int] = {}
        self._waiting_since_ms: dict[tuple[int, int], int] = {}

    def verdict(self, now_ms: int, seen: Progress) -> str | None:
        """Return why the process must exit, or None. `now_ms` must come from a monotonic clock."""
        last, self._last = self._last, seen
        if last is None or seen.turns != last.turns:
            self._looped_at_ms = now_ms
        if last is None or not seen.lag or _has_progressed(last, seen):
            self._moved_at_ms = now_ms
        hang = self._for_too_long(self._committing_since_ms, seen.committing, now_ms)
        stalled = self._for_too_long(self._waiting_since_ms, [each[:2] for each in seen.waiting if each[2]], now_ms)
        if now_ms - self._looped_at_ms >= self._stall_ms:
            return f"the main loop has been blocked for {now_ms - self._looped_at_ms} ms: a call never returned"
        if hang:
            return f"checkpoints of partitions {hang} {COMMIT_HANGS} {self._stall_ms} ms: a call never returned"
        if now_ms - self._moved_at_ms >= self._stall_ms:
            return (
                f"no event was applied and no state restored for {now_ms - self._moved_at_ms} ms, "
                f"while {seen.lag} events are waiting in partitions {list(seen.partitions + seen.taking)}"
            )
        if stalled:
            return f"no event was applied in partitions {stalled} for {self._stall_ms} ms, while events are waiting"
        return None

    def _for_too_long(
        self, since_ms: dict[tuple[int, int], int], seen: Iterable[tuple[int, int]], now_ms: int
    ) -> list[int]:
        """Track when each entry first appeared, and return the partitions of those unchanged for `stall_ms`."""
        now = {each: since_ms.get(each, now_ms) for each in seen}
        since_ms.clear()
        since_ms.update(now)
        return sorted({each[0] for each, began_ms in now.items() if now_ms - began_ms >= self._stall_ms})


def _has_progressed(last: Progress, seen: Progress) -> bool:
    return (seen.folded, seen.restored) != (last.folded, last.restored) or seen.partitions != last.partitions


def end_process(reason: str) -> NoReturn:
    """Exit at once. Cleanup is skipped because it could hang too."""
    try:
        writer = threading.Thread(target=_write_last_words, args=(reason,), daemon=True)
        writer.start()
        writer.join(LAST_WORDS_S)
    finally:
        os._exit(EXIT_CODE)


def _write_last_words(reason: str) -> None:
    sys.stderr.write(f"amends: the processor is exiting (exit code {EXIT_CODE}): {reason}; {_describe_calls()}\n")
    sys.stderr.flush()


def _describe_calls() -> str:
    """Name the innermost line of amends that the loop and each checkpoint are running."""
    frames = sys._current_frames()
    calls = set()
    for thread in threading.enumerate():
        if thread.name.startswith(("MainThread", "amends-checkpoint")) and thread.ident in frames:
            stack = traceback.walk_stack(frames[thread.ident])
            ours = (each for each in stack if each[0].f_globals.get("__name__", "").startswith("amends."))
            for call in traceback.StackSummary.extract(ours, limit=1):
                calls.add(f"`{call.line}` ({call.filename}:{call.lineno})")
    return f"calls in progress: {', '.join(sorted(calls))}"


class WatchdogThread:
    """Runs a `Watchdog` in its own thread, checking twenty times per `stall_ms`."""

    def __init__(
        self,
        stall_ms: int,
        progress: Callable[[], Progress],
        monotonic_ms: Callable[[], int],
        *,
        end: Callable[[str], object] = end_process,
        reaches_kafka: Callable[[], bool] = lambda: True,
    ) -> None:
        self._stall_ms = stall_ms
        self._reaches_kafka = reaches_kafka
        self._wait_s = stall_ms / 20_000
        self._progress = progress
        self._monotonic_ms = monotonic_ms
        self._end = end
        self._stopped = threading.Event()
        self._thread = threading.Thread(target=self._watch, name="amends-watchdog", daemon=True)

    def start(self) -> None:
        self._thread.start()

    def stop(self) -> None:
        self._stopped.set()
        self._thread.join()

    def _watch(self) -> None:
        watchdog = Watchdog(self._stall_ms)
        is_outage = False
        while True:
            faulthandler.dump_traceback_later(self._wait_s + FROZEN_MAX_S, file=_STDERR, exit=True)
            if self._stopped.wait(self._wait_s):
                break
            if is_outage:  # the calls get their full time again once Kafka is back
                watchdog = Watchdog(self._stall_ms)
            reason = watchdog.verdict(self._monotonic_ms(), self._progress())
            if reason or is_outage:
                is_outage = not self._reaches_kafka()
            if reason and not is_outage:
                self._end(reason)
                break
        faulthandler.cancel_dump_traceback_later()
