"""The backend that reads the topics and writes to the ledger itself, with the operator's own Kafka credentials."""

from __future__ import annotations

from collections.abc import Iterable, Iterator
from contextlib import AbstractContextManager, ExitStack, contextmanager
from functools import cached_property

from amends.common.clock import wall_ms
from amends.console.actions.kafka_ledger import KafkaLedger
from amends.console.actions.kafka_state import KafkaState
from amends.console.actions.service import ActionService
from amends.console.cli.exit_codes import USAGE, Stop
from amends.console.cli.output import show_note
from amends.console.client.interface import LEDGER, Backend, Listing
from amends.console.client.local_rewinds import LocalRewinds, open_local_rewinds
from amends.console.client.messages import LedgerRecord, NameKind
from amends.console.operations.cluster import existing_lanes
from amends.console.operations.read_topics import (
    decode_ledger_entry,
    read_one,
    read_partition,
    read_run_records,
    read_since,
    read_topics,
    read_workflow_status,
)
from amends.console.operations.read_tree import read_tree
from amends.console.operations.write_decision import login_name
from amends.console.rewind.bulk import BulkRollbacks
from amends.console.rewind.control import Rollbacks
from amends.console.rewind.runs import Runs
from amends.console.store import AuditQuery, Store, WorkflowQuery
from amends.console.store.audit.coverage import Coverage
from amends.console.store.audit.keeper import load_audit_topic
from amends.console.store.audit.report import Report, ReportQuery
from amends.console.store.rows import AuditRow, Case, PauseRow, WaitingUndo, WorkflowRow
from amends.console.store.trimming import trim_filter
from amends.console.views.decision_outcomes import UNVERIFIED
from amends.console.views.lists.period import InvalidFilterError
from amends.console.views.read_model import (
    DeadLetterRow,
    IncidentFilter,
    WorkflowFilter,
    dead_letter_row,
    with_current_incidents,
    with_open_incidents,
)
from amends.console.views.steps import LedgerEntry
from amends.kafka.admin.status_shards import readable_shards
from amends.kafka.errors import AccessRefused, KafkaFault
from amends.kafka.ledger_cache.workflow_reader import WorkflowReader
from amends.kafka.produce.publisher import Publisher
from amends.kafka.records import Record, TopicPartition
from amends.kafka.schema_registry.lifecycle import open_schema_registry
from amends.kafka.settings import KafkaSettings
from amends.kafka.signing.keyring import load_keyring
from amends.schemas.commands import Incident, StatusRecord
from amends.schemas.facts import LedgerEvent
from amends.schemas.keys import record_key
from amends.schemas.serialization.codec import encode


class KafkaBackend(Backend):
    """Shares its reader with the actions, which then read only what has been appended to a compacted topic since."""

    def __init__(self, settings: KafkaSettings) -> None:
        self._settings = settings
        self._state = KafkaState(settings)
        self._statuses: dict[str, StatusRecord] | None = None
        self._stores = ExitStack()
        self._publisher = Publisher(settings)  # it connects only to write a lookup
        self._workflows = WorkflowReader(settings, self._publisher, self._prepare_lookups)

    def _prepare_lookups(self) -> int:
        """Return how many status shards this user may read, and fetch the schema ids for a lookup. Raises KafkaFault.

        If the schema registry fails, a scan is better than a record that other consumers of the ledger cannot decode.
        """
        shards = readable_shards(self._settings)
        registry = open_schema_registry(learns=False)
        if shards and registry is not None and (problem := registry.try_learn()):
            raise KafkaFault(problem)
        return shards

    @cached_property
    def actions(self) -> ActionService:
        ledger = KafkaLedger(self._settings)
        return ActionService(self._state, ledger, BulkRollbacks(Rollbacks(Runs(self._state), ledger)))

    def open_rewinds(self) -> AbstractContextManager[LocalRewinds]:
        return open_local_rewinds(self._settings)

    @cached_property
    def _incidents(self) -> list[Incident]:
        return sorted(self._state.incidents(), key=lambda row: (row.opened_at_ms, row.incident_id), reverse=True)

    def _all_statuses(self) -> Iterable[StatusRecord]:
        if self._statuses is None:
            self._statuses = {row.workflow_id: row for row in self._state.statuses(WorkflowFilter())}
        return self._statuses.values()

    @property
    def ledger_topic(self) -> str:
        return self._settings.topics.ledger

    def acting_name(self, claimed: str | None) -> str:
        return claimed or login_name()

    def names(self, kind: NameKind) -> Iterable[str]:
        if kind is NameKind.LANE:
            return [*self.dead_letter_lanes(configured_too=True), *(row.lane for row in self._incidents)]
        if kind is NameKind.TOOL:
            return [row.tool_name for row in self._incidents]
        statuses = self._all_statuses()
        resumptions = [each for row in statuses for each in row.resumptions]
        return [row.agent_id for rows in (self._incidents, statuses, resumptions) for row in rows]

    def find_workflows(self, wanted: WorkflowFilter, limit: int | None) -> Listing[StatusRecord]:
        rows = filter(wanted.wants, with_open_incidents(self._all_statuses(), self._incidents))
        return Listing.first(sorted(rows, key=lambda row: (row.started_at_ms, row.workflow_id), reverse=True), limit)

    def find_runs(self, query: WorkflowQuery, limit: int) -> Listing[WorkflowRow]:
        records = read_since(self._settings, self.ledger_topic, query.started_since_ms)
        prefix = query.id_prefix.encode()
        with Store.temporary(self._settings.topics, load_keyring(self._settings)) as store:
            store.ingest(record for record in records if (record.key or b"").startswith(prefix))
            if query.text:
                store.ingest(read_topics(self._settings, [self._settings.topics.incidents]))
            page = store.with_outcomes(store.workflows(query, limit=limit), query.text)
        return Listing(list(page.rows), None if page.next else len(page.rows))

    def workflow_status(self, workflow_id: str) -> StatusRecord | None:
        if self._statuses is not None:
            return self._statuses.get(workflow_id)
        return read_workflow_status(self._settings, workflow_id, self._workflows)

    def case(self, workflow_id: str, workflow_offset: int, started_at_ms: int) -> Case:
        records = read_tree(self._settings, workflow_id, started_at_ms)
        topics = self._settings.topics
        if records is None:
            return Case(incomplete="The ledger is too long to scan for them. Set AMENDS_CONSOLE__URL to ask a console.")
        keys = {record.key for record in records}
        for number, each in enumerate(self._incidents):
            if each.closed_at_ms is None and each.workflow_id.encode() in keys:
                records.append(Record(topics.incidents, 0, number, 0, each.incident_id.encode(), encode(each)))
        with Store.temporary(topics, load_keyring(self._settings)) as store:
            store.ingest(records)
            return store.case(workflow_id, workflow_offset)

    def ledger_entries(self, workflow_id: str, from_offset: int | None = None) -> list[LedgerEntry]:
        if from_offset is None:
            return self._state.decode_admitted(
                read_partition(self._settings, self.ledger_topic, record_key(workflow_id))
            )
        return self._state.decode_admitted(read_run_records(self._settings, workflow_id, from_offset, self._workflows))

    def ledger_event(self, incident: Incident, offset: int) -> LedgerEvent | None:
        record = read_one(self._settings, TopicPartition(self.ledger_topic, incident.partition), offset)
        return None if record is None else decode_ledger_entry(record).event

    def ledger_records(self, workflow_id: str) -> Iterator[LedgerRecord]:
        return map(LedgerRecord.from_record, read_partition(self._settings, self.ledger_topic, record_key(workflow_id)))

    def find_incidents(self, wanted: IncidentFilter, limit: int | None) -> Listing[Incident]:
        return Listing.first([row for row in self._incidents if wanted.wants(row)], limit)

    def dead_letter_lanes(self, *, configured_too: bool = False) -> list[str]:
        return [*existing_lanes(self._settings), *(self._settings.lanes if configured_too else ())]

    def find_dead_letters(
        self, lane: str | None, tool: str | None, workflow: str | None, open_only: bool, limit: int
    ) -> Listing[DeadLetterRow]:
        found = [
            row
            for row in with_current_incidents(self._read_dead_letters(lane), self._incidents)
            if tool in (None, row.tool) and workflow in (None, row.key) and (row.is_open or not open_only)
        ]
        return Listing.first(sorted(found, key=lambda row: (row.dead_at_ms, row.id), reverse=True), limit)

    def find_dead_letter(self, lane: str, partition: int, offset: int) -> DeadLetterRow | None:
        return self._state.dead_letter(f"{lane}:{partition}:{offset}")

    def _read_dead_letters(self, lane: str | None) -> list[DeadLetterRow]:
        """Read the dead letters of one lane or of all, and name on standard error each lane that cannot be read."""
        settings = self._settings
        existing = {LEDGER, *self.dead_letter_lanes()}
        without_undo = ("irreversible", "unclassified", "no_undo")  # such a tool has a lane only in name
        used = {incident.lane for incident in self._incidents if incident.kind not in without_undo} - {""}
        expected = used | set(settings.lanes if "lanes" in settings.model_fields_set else ())
        rows: list[DeadLetterRow] = []
        for name in sorted(existing | expected) if lane is None else [lane]:
            topic = self._state.dead_letter_topic(name)
            if name not in existing:
                missing = f"lane {name} is not shown: {topic} does not exist, or you lack the Describe ACL on it"
                if lane is not None:
                    raise Stop(missing)
                show_note(missing)
                continue
            try:
                rows += [dead_letter_row(record, name) for record in read_topics(settings, [topic])]
            except AccessRefused as refused:
                if lane is not None or name in (LEDGER, *settings.lanes):
                    raise
                show_note(f"lane {name} is not shown: {refused}")
        return rows

    @contextmanager
    def _replayed_ledger(self) -> Iterator[Store]:
        with Store.temporary(self._settings.topics, load_keyring(self._settings)) as store:
            store.ingest(read_topics(self._settings, [self.ledger_topic]))
            yield store

    @cached_property
    def _audit_store(self) -> Store:
        """A temporary store with the ledger, the incidents and the audit topic. This publishes nothing."""
        store = self._stores.enter_context(self._replayed_ledger())
        # Status records show whether a processor has read such a decision.
        if store.audit(AuditQuery(outcome=UNVERIFIED), limit=1).rows:
            store.ingest(read_topics(self._settings, [self._settings.topics.workflows]))
        store.ingest(read_topics(self._settings, [self._settings.topics.incidents]))
        load_audit_topic(store, self._settings)
        return store

    def audit(self, query: AuditQuery, limit: int) -> Listing[AuditRow]:
        page = self._audit_store.audit(trim_filter(self._audit_store, query), limit=limit)
        return Listing(list(page.rows), None if page.next else len(page.rows))

    def audit_coverage(self) -> Coverage:
        return self._audit_store.audit_coverage(wall_ms())

    def report(self, query: ReportQuery) -> Report:
        try:
            return self._audit_store.report(trim_filter(self._audit_store, query), wall_ms())
        except InvalidFilterError as error:
            raise Stop(str(error), USAGE) from None

    def pauses(self) -> list[PauseRow]:
        with self._replayed_ledger() as store:
            return list(store.pauses())

    def waiting_undos(self, tool: str, limit: int) -> list[WaitingUndo]:
        """Return none, because finding them would replay every workflow that waits."""
        show_note("Only a console lists the undos that wait for this tool. Set AMENDS_CONSOLE__URL to ask one.")
        return []

    def close(self) -> None:
        self._publisher.close(0)
        self._stores.close()
        if "actions" in vars(self):
            self.actions.close()
