"""The background work of every replica: it runs rewinds and bulk actions, and deletes what has expired."""

from __future__ import annotations

import logging
import threading
from collections.abc import Callable, Iterator
from contextlib import contextmanager, suppress

from amends.console.api.services import Services
from amends.console.auth.access import Access
from amends.console.store.database import StoreError
from amends.console.store.database.expiring_values import delete_expired_values

RESUME_EVERY_S = 2
ADVANCE_EVERY_S = 0.5
BUSY_EVERY_S = 0.02
"""How soon a task is repeated if it says that it has more to do."""
CLEAN_EVERY_S = 60
STOP_S = 5
"""How long a shutdown waits for a resumed action. Another replica, or the next start, continues it."""

log = logging.getLogger(__name__)


@contextmanager
def running_upkeep(services: Services, access: Access, *, can_decide: bool) -> Iterator[None]:
    """Run the upkeep during the block. A replica that lacks the key to sign decisions continues no action."""
    stopping = threading.Event()

    def clean() -> None:
        access.publish_login_token()
        delete_expired_values(services.store.database, access.clock())
        services.actions.delete_expired()
        services.rewinds.delete_expired()

    def resume() -> None:
        services.actions.resume(access.may_still_operate)

    def rewind() -> bool:
        return services.rewinds.advance(access.may_still_operate)

    def roll_back() -> None:
        services.actions.advance(access.may_still_operate)

    deciding: list[tuple[Callable[[], bool | None], float]] = [(resume, RESUME_EVERY_S)]
    deciding += [(rewind, ADVANCE_EVERY_S), (roll_back, ADVANCE_EVERY_S)]
    tasks = [(clean, CLEAN_EVERY_S), *(deciding if can_decide else [])]
    threads = [threading.Thread(target=_repeat, args=(*task, stopping), daemon=True) for task in tasks]
    for thread in threads:
        thread.start()
    try:
        yield
    finally:
        stopping.set()
        for thread in threads:
            thread.join(STOP_S)
        services.rewinds.close()
        with suppress(StoreError):  # the token then expires by itself
            access.withdraw_login_token()


def _repeat(task: Callable[[], bool | None], every_s: float, stopping: threading.Event) -> None:
    reported = ""
    while not stopping.is_set():
        is_busy = None
        try:
            is_busy = task()
            reported = ""
        except Exception as error:  # the thread must outlive an outage of the database
            if reported != (reported := repr(error)):
                is_expected = isinstance(error, StoreError)
                log.warning("the console's upkeep failed, and is tried again: %s", error, exc_info=not is_expected)
        stopping.wait(BUSY_EVERY_S if is_busy else every_s)
