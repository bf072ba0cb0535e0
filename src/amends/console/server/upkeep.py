"""The background work of every replica: it runs rewinds and bulk actions, and deletes what has expired."""

from __future__ import annotations

import json
import logging
import threading
from collections.abc import Callable, Iterator, Sequence
from contextlib import contextmanager, suppress

from amends.common.errors import SettingsWrong
from amends.console.api.services import Services
from amends.console.auth.access import Access
from amends.console.auth.tokens import StoredToken, read_tokens
from amends.console.decisions.model import Activity
from amends.console.store import Store
from amends.console.store.database import StoreError
from amends.console.store.database.expiring_values import delete_expired_values
from amends.console.store.runs.old_terms import index_old_runs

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
        if (path := services.settings.tokens_file) is not None:
            _audit_tokens(services.store, read_tokens(path), access.clock())

    def resume() -> None:
        services.actions.resume(access.may_still_operate)

    def rewind() -> bool:
        return services.rewinds.advance(access.may_still_operate)

    def index() -> bool:
        return services.store.freshness().connected and index_old_runs(services.store)

    deciding: list[tuple[Callable[[], bool | None], float]] = [(resume, RESUME_EVERY_S), (rewind, ADVANCE_EVERY_S)]
    tasks = [(clean, CLEAN_EVERY_S), (index, RESUME_EVERY_S), *(deciding if can_decide else [])]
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


def _audit_tokens(store: Store, tokens: Sequence[StoredToken], now_ms: int) -> None:
    """Add to the audit trail what has changed in the tokens file, which does not say who edited it."""
    known = json.loads(store.read_note("tokens") or "{}")
    found = {f"{t.name} {t.created_at_ms}": f"{t.identity.name} as {', '.join(t.roles)}" for t in tokens}
    for action, changed in (
        (Activity.CREATE_TOKEN, found.keys() - known),
        (Activity.REVOKE_TOKEN, known.keys() - found),
    ):
        for key in changed:
            store.note_activity(action, "the tokens file", now_ms, (known | found)[key], once=key)
    store.write_note("tokens", json.dumps(found))


def _repeat(task: Callable[[], bool | None], every_s: float, stopping: threading.Event) -> None:
    reported = ""
    while not stopping.is_set():
        is_busy = None
        try:
            is_busy = task()
            reported = ""
        except Exception as error:  # the thread must outlive an outage of the database
            if reported != (reported := repr(error)):
                is_expected = isinstance(error, StoreError | SettingsWrong)
                log.warning("the console's upkeep failed, and is tried again: %s", error, exc_info=not is_expected)
        stopping.wait(BUSY_EVERY_S if is_busy else every_s)
