"""Runs rewinds without a console: the command reads Kafka into a file of its own, and is the runner while it lasts.

The file is locked, so a rewind that is marked as running when it is opened has lost its command. It is paused then.
Otherwise an unrelated command, such as a preview, would go on undoing workflows.
"""

from __future__ import annotations

import time
from collections.abc import Iterator
from contextlib import ExitStack, closing, contextmanager
from pathlib import Path

from amends.common.config.loader import load_settings
from amends.console.actions.kafka_ledger import KafkaLedger
from amends.console.cli.exit_codes import Stop
from amends.console.cli.output import show_note
from amends.console.operations.processor_settings import load_processor_settings
from amends.console.rewind.model import Rewind, RewindStatus
from amends.console.rewind.service import RewindService
from amends.console.settings import SECTION, ConsoleSettings
from amends.console.store import Follower, Store, StoreError
from amends.kafka.settings import KafkaSettings
from amends.kafka.signing.keyring import load_keyring
from amends.schemas.keys import digest

POLL_S = 0.05
REPORT_EVERY_S = 5


class LocalRewinds(RewindService):
    """A rewind advances only while it is polled."""

    def recover(self) -> None:
        """Pause what an earlier command left running, and note which of its rollbacks have ended meanwhile."""
        self.delete_expired()
        self._rewinds.end_leases(self.clock())
        begun = [each for each in self.recent() if each.started_at_ms and each.status is not RewindStatus.FINISHED]
        for each in begun:
            if each.status is RewindStatus.RUNNING:
                super().pause(each.id, "An interrupted command")
        for _ in begun:
            self.advance()  # each call takes up one more rewind

    def pause(self, rewind_id: str, by: str) -> Rewind:
        super().pause(rewind_id, by)
        self.advance()  # Ctrl-C may have come between marking rollbacks as begun and requesting them
        return self.get(rewind_id)

    def poll(self, rewind_id: str) -> Rewind:
        time.sleep(POLL_S)
        self.advance()
        return self.get(rewind_id)


@contextmanager
def open_local_rewinds(kafka: KafkaSettings) -> Iterator[LocalRewinds]:
    """Yield the rewinds of the working directory, up to date with Kafka. Raises Stop, SettingsWrong or StoreError."""
    # Installations often have the same prefix, and a preview must not be run on another cluster.
    cluster = digest(",".join(sorted(kafka.bootstrap_servers.split(","))).encode())[:8]
    path = Path(".amends", f"rewinds-{kafka.topic_prefix}-{cluster}.db").absolute()
    settings = load_settings(ConsoleSettings, SECTION)
    processor = load_processor_settings(kafka)
    if not path.exists():
        show_note(
            f"No console is used (AMENDS_CONSOLE__URL), so rewinds and recent ledger data are kept in {path}. They "
            "run only while a command runs, and no console shows them."
        )
    with ExitStack() as stack:
        try:
            store = stack.enter_context(closing(Store(path, kafka.topics, load_keyring(kafka), processor.grace_ms)))
        except StoreError as error:
            if isinstance(error.__cause__, BlockingIOError):
                raise Stop(f"another `amends rewind` is using {path}. Press Ctrl-C there to pause its rewind") from None
            cause = error.__cause__ or error
            raise Stop(f"cannot use {path}: {cause}. Use another directory, or set AMENDS_CONSOLE__URL") from None
        follower = Follower(store, kafka, processor.application_id)
        follower.start()
        stack.callback(follower.stop)
        ledger = stack.enter_context(closing(KafkaLedger(kafka)))
        rewinds = stack.enter_context(closing(LocalRewinds(store, ledger, settings)))
        while not store.catch_up(REPORT_EVERY_S):
            if (state := store.freshness()).error:
                raise Stop(f"cannot read Kafka: {state.error}")
            show_note(f"Reading the ledger: {state.records_behind:,} records to go.")
        rewinds.recover()
        yield rewinds
