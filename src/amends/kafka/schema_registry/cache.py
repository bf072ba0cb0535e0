"""The per-process cache of schema ids: those of amends' own records, and those found in records that it reads.

An unreachable schema registry does not stop the process. Until the ids are known, records are written in single-object
encoding, which every reader accepts, and a background thread keeps retrying. Startup fails only if the registry
responds and rejects the client or lacks the schemas.

An unknown id is looked up by the thread that reads the record. The lookup waits a bounded time, once per outage; during
the rest of the outage, such records are immediately unreadable. A process that has not yet learned its own ids cannot
tell amends' records from a third party's. A component that must not confuse them passes `gives_up` to stop itself.

- A processor waits up to `unknown_within_ms`, and with Faust at most a third of its session timeout. If it has never
  reached the registry, it then exits with 71 and commits nothing for the record, because it might otherwise dead-letter
  every agent's events.
- Other components wait one second. A compensator does not run an undo whose ownership check finds such a record.
- A rejected password or certificate, or a URL that is not a registry, stops the start with exit code 2. Later, it is
  logged and reported in `/healthz` under `schema_registry.trouble`, but the component stays healthy.

The ids are not stored: a file fails in containers, a topic needs more setup, and ids in settings go stale.
"""

from __future__ import annotations

import json
import logging
import threading
from collections.abc import Callable, Mapping
from typing import Any, Self

from amends.common.clock import monotonic_ms
from amends.common.errors import SettingsWrong
from amends.kafka.schema_registry.client import SchemaRegistryClient
from amends.kafka.schema_registry.responses import (
    NoSchemaRegistry,
    SchemaRegistryAway,
    SchemaRegistryFault,
    SchemaRegistryRefused,
)
from amends.kafka.schema_registry.settings import LOOKUP_TIMEOUT_MS, SchemaRegistrySettings
from amends.kafka.schema_registry.subjects import (
    SchemasRefused,
    find_schema_ids,
    format_subject_problems,
    missing_schemas_message,
    register,
    schema_subject,
)
from amends.schemas._record import Record
from amends.schemas.serialization.codec import ON_TOPICS, schema_of
from amends.schemas.serialization.registry_framing import Framing, frame

log = logging.getLogger("amends.schema_registry")

LATE_MS = 300
"""The delay before an unknown id is requested a second time. A clustered registry may not have replicated it yet."""

INCONCLUSIVE_ERRORS = (SchemaRegistryAway, SchemaRegistryRefused, NoSchemaRegistry)
"""Errors that leave it open whether an id exists. They include a gateway's error page in place of the registry."""

PAUSE_MS = 250
ABSENT_MAX = 10_000


class SchemaRegistryState(Record):
    """The status of the schema registry. `message` is the current error message, or "" if there is none."""

    known: bool  # whether amends' schema ids are known, so that records use registry framing
    message: str
    failures: int  # the number of failed requests since startup


class SchemaRegistry:
    """A cache of schema ids and schemas, which the codec uses through `framing`.

    Args:
        unknown_within_ms: How long a lookup waits for an unreachable registry.
        gives_up: Called with a message if a lookup times out while amends' own ids are still unknown.
    """

    def __init__(
        self,
        settings: SchemaRegistrySettings,
        *,
        unknown_within_ms: int = LOOKUP_TIMEOUT_MS,
        gives_up: Callable[[str], object] | None = None,
    ) -> None:
        self._settings = settings
        self._unknown_within_ms = unknown_within_ms
        self._gives_up = gives_up
        self.framing = Framing(self.look_up)
        self._own: dict[int, Mapping[str, Any]] = {}
        self._error_message = ""
        self._failures = 0
        self._begin()

    def begin_again(self) -> None:
        """Reinitialise in a forked child, where the parent's threads, locks and connections are unusable."""
        was_learning = self._thread is not None and not self.framing.frames
        self._begin()
        if was_learning:
            self._learn_later()

    def _begin(self) -> None:
        self._stopped = threading.Event()
        self._lookup_lock = threading.Lock()
        self._client: SchemaRegistryClient | None = None
        self._absent: dict[int, float] = {}
        self._in_outage = False  # whether the outage has already outlasted one lookup's wait
        self._ask_again_ms = 0.0
        self._asked_twice_ms = -1e9
        self._thread: threading.Thread | None = None

    @property
    def state(self) -> SchemaRegistryState:
        return SchemaRegistryState(bool(self.framing.frames), self._error_message, self._failures)

    def start(self) -> Self:
        """Fetch the ids of amends' schemas within a time limit. If the registry is unreachable, retry in the
        background.

        Raises:
            SettingsWrong: The registry responds, but rejects the client or lacks compatible schemas.
        """
        try:
            self._learn(self._settings.start_within_ms)
        except SchemaRegistryAway as error:
            self._record_failure(error)
            log.warning(
                "the schema registry is unreachable (%s); until it responds, records are written in single-object "
                "encoding, which every reader accepts",
                error,
            )
            self._learn_later()
        except SettingsWrong:
            raise
        except SchemaRegistryFault as error:
            raise SchemasRefused(str(error)) from error
        return self

    def stop(self) -> None:
        """Stop the background thread and interrupt waiting lookups. Safe to call twice."""
        self._stopped.set()
        if self._thread is not None:
            self._thread.join()

    def try_learn(self, within_ms: int = LOOKUP_TIMEOUT_MS) -> str:
        """Try once to fetch the ids of amends' schemas. Return the error message, or "" on success. Never raises."""
        if not self.framing.frames:
            try:
                self._learn(within_ms)
            except (SchemaRegistryFault, SettingsWrong) as error:
                self._record_failure(error)
        return self._error_message

    # --- amends' own ids ---

    def _learn(self, within_ms: int) -> None:
        with SchemaRegistryClient(self._settings).within(within_ms) as client:
            ids = find_schema_ids(client)
            missing = [record for record in ON_TOPICS if record not in ids]
            if missing and self._settings.auto_register:
                wrong = [subject for subject in register(client) if subject.problems]
                if wrong:
                    raise SchemasRefused(f"the schema registry: {format_subject_problems(wrong)}")
                ids = find_schema_ids(client)
                missing = [record for record in ON_TOPICS if record not in ids]
            if missing:
                raise SchemasRefused(missing_schemas_message(schema_subject(record) for record in missing))
        self._own = {number: schema_of(record) for record, number in ids.items()}
        self.framing.frames = {record: frame(number) for record, number in ids.items()}
        self._error_message = ""
        log.info("the schema registry has the amends schemas; records are written with registry framing")

    def _learn_later(self) -> None:
        self._thread = threading.Thread(target=self._keep_learning, name="amends-schema-registry", daemon=True)
        self._thread.start()

    def _keep_learning(self) -> None:
        while not self._stopped.wait(self._settings.again_ms / 1000):
            before = self._error_message
            message = self.try_learn(self._settings.start_within_ms)
            if not message:
                return
            if message != before:
                log.warning("the schema registry: %s", message)

    def _record_failure(self, error: Exception) -> None:
        self._failures += 1
        self._error_message = str(error)

    # --- ids found in records ---

    def look_up(self, number: int) -> Mapping[str, Any] | None:
        """Return the schema with this id, or None if the registry has no such id.

        Raises:
            SchemaRegistryFault: The registry did not give an answer within the time limit.
        """
        own = self._own.get(number)
        if own is not None:
            return own
        with self._lookup_lock:
            if self._absent.get(number, 0.0) > monotonic_ms():
                return None
            try:
                found = self._fetch_with_retries(number)
            except INCONCLUSIVE_ERRORS as error:
                self._give_up(number, error)
                raise
            finally:
                if self._client is not None:
                    self._client.close()  # Lookups are too rare to keep a connection open.
            return None if found is None else _avro(number, found)

    def _fetch_with_retries(self, number: int) -> dict[str, Any] | None:
        """Retry until the time limit. After one full wait in an outage, try only once every `again_ms`."""
        until_ms = monotonic_ms() + self._unknown_within_ms
        while True:
            if self._in_outage and monotonic_ms() < self._ask_again_ms:
                raise SchemaRegistryAway(self._error_message)
            try:
                found = self._fetch(number)
            except INCONCLUSIVE_ERRORS as error:
                if not self._failures or self._error_message != str(error):
                    log.warning("cannot fetch schema %d, which a record refers to: %s", number, error)
                self._record_failure(error)
                left_ms = until_ms - monotonic_ms()
                if self._in_outage or left_ms <= 0 or self._stopped.wait(min(PAUSE_MS, left_ms) / 1000):
                    self._in_outage = True
                    self._ask_again_ms = monotonic_ms() + self._settings.again_ms
                    raise
            else:
                self._in_outage = False
                return found

    def _fetch(self, number: int) -> dict[str, Any] | None:
        if self._client is None:
            self._client = SchemaRegistryClient(self._settings)
        found = self._client.schema(number)
        if found is None and monotonic_ms() > self._asked_twice_ms + 10 * LATE_MS:
            # Rate-limited, so that a flood of invalid ids does not slow the readers down.
            self._asked_twice_ms = monotonic_ms()
            self._stopped.wait(LATE_MS / 1000)
            found = self._client.schema(number)
        if found is None:
            if len(self._absent) >= ABSENT_MAX:
                self._absent.clear()
            self._absent[number] = monotonic_ms() + self._settings.again_ms
        return found

    def _give_up(self, number: int, error: SchemaRegistryFault) -> None:
        if self._gives_up is not None and not self.framing.frames and not self._stopped.is_set():
            self._gives_up(
                f"cannot fetch schema id {number}, which a record refers to, and the schema registry has not responded "
                f"since startup: {error}. Nothing is lost; restart this process when the registry is available"
            )


def _avro(number: int, found: dict[str, Any]) -> Mapping[str, Any]:
    if found.get("schemaType", "AVRO") != "AVRO":
        raise ValueError(f"it is {found['schemaType']}, not Avro")
    if found.get("references"):
        raise ValueError("it refers to other subjects, but amends schemas have no references")
    schema = json.loads(found["schema"])
    if not isinstance(schema, dict):
        raise TypeError(f"schema id {number} is not a record")
    return schema
