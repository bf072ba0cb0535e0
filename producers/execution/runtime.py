"""The `Runtime` that a process's workflows share."""

from __future__ import annotations

import itertools
import logging
import os
import secrets
import threading
import weakref
from collections.abc import Callable
from typing import TYPE_CHECKING

from amends.producers.encryption import Encrypter
from amends.producers.execution.condition import SharedCondition
from amends.producers.execution.heartbeat import HeartbeatThread
from amends.producers.execution.overlay_file import read_overrides
from amends.producers.execution.scope import Scope
from amends.producers.execution.start_limit import StartLimit
from amends.producers.flows.preflight import Preflight
from amends.producers.model.ledger import Ledger
from amends.schemas.payload.encrypted import EncryptionContext
from amends.tools.overrides.precedence import ContractSources

if TYPE_CHECKING:
    from amends.producers.execution.lane_watch import LaneWatch
    from amends.producers.settings import ProducerSettings  # importing `amends.producers` must not load pydantic

logger = logging.getLogger(__name__)


class Runtime:
    """The settings, ledger connection and heartbeat thread that a process's workflows share.

    A runtime is thread-safe. After a fork, the child process gets its own instance id and heartbeat thread.

    Args:
        settings: The producer settings.
        ledger: A ledger, or a function that creates one on first use. The runtime closes it.

    Attributes:
        preflight: A check to run before each call of every workflow started after it is set. It returns None to allow
            the call, or the reason for rejecting it.
        sources: Contracts that come from outside the code: the override file, and MCP servers (`sources.learn`).

    Raises:
        ContractError: The contract override file is unreadable or invalid.
    """

    def __init__(self, settings: ProducerSettings, ledger: Ledger | Callable[[], Ledger]) -> None:
        self.settings = settings
        self.preflight: Preflight | None = None
        self.encrypter: Callable[[bytes, EncryptionContext], str] | None = (
            None if settings.encryption_key is None else Encrypter(settings.encryption_key.get_secret_value())
        )
        overlay_file = None if settings.mode == "off" else settings.overlay_file
        self.sources = (
            ContractSources()
            if overlay_file is None
            else ContractSources(read_overrides(overlay_file), str(overlay_file))
        )
        self.on_scope: Callable[[Scope], None] | None = None  # is shown each scope before it is opened
        self.retention_ms: int | None = None  # of the ledger; None if it keeps everything
        self.signed_approvals = False
        self._lane_watch: LaneWatch | None = None
        self._given = ledger
        self._undo_waits = SharedCondition()  # a sandbox replaces it, to skip time
        self.starts = StartLimit()
        self._begin_instance()
        _RUNTIMES.add(self)

    def _begin_instance(self) -> None:
        self._lock = threading.Lock()
        self._made: Ledger | None = None
        self._heartbeat_thread: HeartbeatThread | None = None
        self._attempts = itertools.count(1)
        self.starts = StartLimit(self.starts.partitions, self.starts.check_within_ms)
        if self._lane_watch is not None:
            self._lane_watch.after_fork()
        self.instance = f"{os.getpid()}-{secrets.token_hex(6)}"

    @property
    def ledger(self) -> Ledger:
        """The ledger, created on first use."""
        made = self._made
        if made is None:
            with self._lock:
                if self._made is None:
                    self._made = self._given() if callable(self._given) else self._given
                made = self._made
        return made

    def next_name(self, within: str) -> str:
        """Return a globally unique name with the prefix `within`: the instance id for a scope, or a scope's for an
        attempt.
        """
        return f"{within}-{next(self._attempts)}"

    def hurry(self, lease_ms: int) -> None:
        """Make heartbeats frequent enough for a lease of `lease_ms`."""
        if self._heartbeat_thread is not None:
            self._heartbeat_thread.hurry(lease_ms)

    def entered(self, scope: Scope) -> None:
        """Start sending heartbeats for a scope that has been opened."""
        ledger = self.ledger
        if self._lane_watch is not None:
            scope.on_call = self._lane_watch.note
        with self._lock:
            if self._heartbeat_thread is None:
                self._heartbeat_thread = HeartbeatThread(ledger)
            heartbeat_thread = self._heartbeat_thread
        heartbeat_thread.add(scope)

    def left(self, scope: Scope) -> None:
        """Stop the heartbeats of a scope that has ended. Its pending writes continue in the background."""
        scope.closed()
        if self._heartbeat_thread is not None and scope.idle():
            self._heartbeat_thread.remove(scope)

    def run_outside_collection(self, action: Callable[[], None]) -> None:
        """Run `action`, which takes locks, now or after the garbage collection that is in progress."""
        if self._heartbeat_thread is None:
            action()
        else:
            self._heartbeat_thread.run_outside_collection(action)

    def close(self) -> None:
        """Wait a limited time for pending writes, then stop the threads. Closing twice is harmless."""
        self.starts.check_within_ms = 0
        with self._lock:
            heartbeat_thread, self._heartbeat_thread = self._heartbeat_thread, None
            made, self._made = self._made, None
        if heartbeat_thread is not None:
            heartbeat_thread.stop()
        if made is not None:
            made.close()
            if self._lane_watch is not None:
                self._lane_watch.close()
            if unmet := self.sources.unmet():
                logger.info("this process never called these tools from the override file: %s", ", ".join(unmet))


_RUNTIMES: weakref.WeakSet[Runtime] = weakref.WeakSet()


def _after_fork_in_child() -> None:
    for runtime in list(_RUNTIMES):
        runtime._begin_instance()


os.register_at_fork(after_in_child=_after_fork_in_child)
