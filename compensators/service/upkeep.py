"""Runs the hourly work of ready-made contract sets, such as pruning a database's log."""

from __future__ import annotations

import contextlib
import logging
import pkgutil
import threading
from collections.abc import Callable, Iterable, Iterator, Sequence

from amends.tools.contracts.ready_made import ready_made_among

log = logging.getLogger(__name__)

INTERVAL_S = 3_600


def prepare_upkeep(modules: Iterable[str]) -> list[Callable[[], None]]:
    """Return the work of the sets among `modules`. Raises SettingsWrong."""
    return [pkgutil.resolve_name(each.upkeep)() for each in ready_made_among(modules) if each.upkeep is not None]


@contextlib.contextmanager
def running_upkeep(work: Sequence[Callable[[], None]]) -> Iterator[None]:
    """Do the work now and then every hour, in a thread that does not delay a shutdown."""
    stopped = threading.Event()

    def run() -> None:
        while not stopped.is_set():
            for each in work:
                try:
                    each()
                except Exception:
                    log.exception("the hourly upkeep has failed")
            stopped.wait(INTERVAL_S)

    if work:
        threading.Thread(target=run, name="amends-upkeep", daemon=True).start()
    try:
        yield
    finally:
        stopped.set()
