"""The state machine of one ledger partition: records in, output records and changelog entries out.

The state depends only on the records applied and the times passed in. All output is derived from the state. What has
been sent is tracked in memory only, to avoid needless duplicates. After a restore, the commands of workflows that are
rolling back are sent again. Status records, incidents and dead letters are not, because an engine waits for an event's
output to be acknowledged before it checkpoints that event.

A workflow that has been closed for longer than the grace period is evicted. A later event that names it triggers a
replay: see `routing`, `replay_queue` and `replay_pass`.
"""

from __future__ import annotations

from collections.abc import Iterable

from amends.processors.aggregate.workflow import Workflow
from amends.processors.model.config import PartitionConfig
from amends.processors.model.idle_gaps import IdleGaps
from amends.processors.model.messages import LedgerRecord, OutputRecord, StateRecord
from amends.processors.model.policy import lease_due_ms
from amends.processors.model.state.base import NOWHERE
from amends.processors.model.state.header import CLOSED_PHASES, FINISHING, NOT_STARTED, ROLLBACK_PHASES, RUNNING, Header
from amends.processors.output.backlog import (
    Backlog,
    BacklogCounter,
    Group,
    Item,
    list_incident_items,
    may_have_open_incident,
)
from amends.processors.output.outbox import Outbox, SentRecords, dead_record
from amends.processors.output.status import status_signature
from amends.processors.planning.batches import TOOL_BATCHES_MAX, waits_for_late_undo
from amends.processors.planning.compensation_plan import Plan, plan
from amends.processors.planning.dry_checks import list_dry_checks
from amends.processors.planning.timeouts import armed_timers, build_timeout, put_off, soonest_ms
from amends.processors.state_machine.apply import EventApplier
from amends.processors.state_machine.lane_control import LaneControl
from amends.processors.state_machine.lookups import Lookups
from amends.processors.state_machine.replay_pass import ReplayPass
from amends.processors.state_machine.replay_queue import ReplayQueue
from amends.processors.state_machine.routing import Unrouted, closed_at_ms, has_pending_replay, is_past_grace
from amends.processors.store import changelog
from amends.processors.store.contract_cache import PartitionContracts
from amends.processors.store.ended_jobs import ID_BYTES, IDS_MAX, EndedJobs
from amends.processors.store.run_storage import RunStorage
from amends.processors.store.snapshots import SnapshotScan, build_snapshot_events
from amends.processors.store.status_archive import StatusArchive, archive_period_ms
from amends.processors.store.thread_index import ROOM_BYTES, ThreadIndex
from amends.processors.store.timer_queue import TimerQueue
from amends.processors.store.workflow_store import Slot, WorkflowStore, is_settled, may_unwind
from amends.processors.throttling.admission import Admission
from amends.processors.throttling.circuit_breaker import Breaker
from amends.processors.transitions.undo_requests import is_being_checked
from amends.schemas.attributes.undo_requests import DRY_ROLE
from amends.schemas.commands import Incident, Phase
from amends.schemas.rules.lookups import LOOKUP_KEY
from amends.schemas.rules.undo_requests import DEPLOYMENT

EVICTIONS_MAX = 250
"""The most runs that one call of `outputs` evicts. The first event after a long pause can end the grace period of every
run, and evicting them all at once would stall the engine and overfill its queue of output records.
"""


class Partition:
    """Implements `PartitionStateMachine`. No method raises for a bad ledger record.

    Args:
        storage: An empty storage for closed runs, which `close` discards. Without one they stay in memory.
    """

    def __init__(self, partition: int, config: PartitionConfig, storage: RunStorage | None = None) -> None:
        self._partition = partition
        self._config = config
        self._outbox = Outbox(config, partition)
        self._contracts = PartitionContracts()
        self._slots = WorkflowStore(self._contracts, self._outbox.as_sent, storage)
        self._idle_gaps = IdleGaps()
        self._backlog = BacklogCounter()
        self._admission = Admission(config, partition, self._backlog.has_undos_of)
        self._lanes = LaneControl(config, partition, self._slots, self._outbox, self._admission)
        self._applier = EventApplier(
            self._slots, self._contracts, self._idle_gaps, config, self._admission, self._lanes
        )
        self._replays = ReplayQueue(self._slots, self._contracts, config)
        self._touched: dict[Slot, None] = {}  # runs for outputs() to examine, in order
        self._dirty: dict[Slot, None] = {}  # runs for changes() to write
        self._dropped: list[bytes] = []  # changelog keys for changes() to delete
        self._wakes = TimerQueue()  # when a plan has more commands to send
        self._leases = TimerQueue()  # when to write a Timeout
        self._graces = TimerQueue()  # when to evict a run
        self._snapshot_timers = TimerQueue()  # when to write a snapshot
        self._is_evicting = False  # more runs may be due than the last outputs() call evicted
        self._archive = StatusArchive(archive_period_ms(config))
        self._threads = ThreadIndex(archive_period_ms(config), max(config.share(ROOM_BYTES), config.room_bytes))
        self._ended = EndedJobs(max(config.share(IDS_MAX), config.room_bytes // ID_BYTES))
        self._lookups = Lookups(config, self._slots, self._archive, self._threads, self._ended)
        self._recalled = SnapshotScan()
        self._appended_at_ms = 0  # append time of the last record applied
        self._looked_at_ms = 0  # wall time of the last outputs() call
        self._proposed_at_ms = 0  # ledger time of the last timeouts() call
        self._lanes_kept: set[tuple[str, str]] = set()  # missing lanes as last written to the changelog
        self._kept_to = -1  # the changelog has the idle gaps up to this offset
        self.applied_to = -1

    # --- restore ----------------------------------------------------------------------------------------------------

    def restore(self, key: bytes, value: bytes | None) -> None:
        """Load one changelog record. The last record of a key wins."""
        if not key.startswith(changelog.SEPARATOR):  # no workflow id starts with the separator
            self._slots.restore(key, value)
        elif key == changelog.PARTITION_KEY:
            if value is not None:
                kept, self._outbox.lanes_missing = changelog.decode_partition(value)
                self._idle_gaps.last_at_ms = kept.last_at_ms
                self._idle_gaps.gaps = kept.gaps
                self._lanes_kept = set(self._outbox.lanes_missing)
        elif key.startswith(changelog.BREAKER_PREFIX):
            self._admission.restore(key[len(changelog.BREAKER_PREFIX) :].decode(), value)
        elif key.startswith(changelog.INCIDENT_PREFIX):
            self._lanes.incidents.restore(key, value)
        elif key.startswith(changelog.ARCHIVE_PREFIX):
            self._archive.restore(key, value)
        elif key.startswith((changelog.THREAD_PREFIX, changelog.HISTORY_PREFIX)):
            self._threads.restore(key, value)
        elif key.startswith(changelog.ENDED_PREFIX):
            self._ended.restore(key, value)
        elif key.startswith(changelog.CONTRACT_PREFIX) and value is not None:
            self._contracts.learn(key[len(changelog.CONTRACT_PREFIX) :].decode(), value)

    def restored(self, applied_to: int) -> None:
        """Finish the restore and rebuild the timers. `applied_to` is the last offset that the checkpoint covers."""
        self.applied_to = self._kept_to = applied_to
        for slot, header in self._slots.restored():
            if header is None:
                self._replays.want(slot, applied_to)
                self._dirty[slot] = None  # replay progress has no ledger offset, so each owner writes it again
                continue
            if may_have_open_incident((slot.header, *slot.steps)):
                self._backlog.note(slot, self._slots.hot(slot))
            live = any(data is not None and changelog.is_live(data) for data in slot.steps)
            has_only_lease = header.deadline_ms is None and not (live or header.rollbacks or header.is_reviewing)
            if header.phase is RUNNING and has_only_lease:
                self._leases.set(slot, lease_due_ms(header, self._idle_gaps))
            elif header.phase in (RUNNING, FINISHING, Phase.TURNED) or may_unwind(header):
                self._admission.look(slot, self._slots.hot(slot))
                self._touched[slot] = None
            else:
                self._graces.set(slot, header.grace_from_ms + self._config.grace_ms)
            self._schedule_snapshot(slot, header)
        self._load_snapshots()
        self._lanes.restored(applied_to)
        self._archive.restored()
        self._threads.restored()
        self._ended.restored()

    # --- applying records -------------------------------------------------------------------------------------------

    def recall(self, record: LedgerRecord) -> None:
        """Scan one record of a truncated ledger for snapshots. Call it for every record, before `restored`."""
        self._recalled.take(record)
        self._lanes.recall(record)

    def _load_snapshots(self) -> None:
        """Load the runs that survive only as snapshots. Events that a snapshot includes are skipped later."""
        recalled, self._recalled = self._recalled, SnapshotScan()
        self._applier.refused = recalled.refused
        for key, started, snapshot in recalled.begun_before(self.applied_to + 1):
            slot = snapshot.put_into(self._slots, self._contracts, key, started)
            workflow = self._slots.hot(slot)
            workflow.changed = {None, *range(len(workflow.steps))}
            slot.sent = SentRecords()
            self._idle_gaps.learn(recalled.idle_gaps_before(snapshot, self.applied_to))
            self._touch(slot)

    def apply_record(self, record: LedgerRecord) -> None:
        """Apply one ledger record. A record that cannot be read or applied is dead-lettered unchanged."""
        if self.skip_record(record) and not (record.key == LOOKUP_KEY and self._lookups.take(record)):
            self._apply_event(record)

    def skip_record(self, record: LedgerRecord) -> bool:
        """Advance past a ledger record without applying its event, and return whether the record is new."""
        if record.offset <= self.applied_to:
            return False
        self.applied_to = record.offset
        self._appended_at_ms = record.appended_at_ms
        self._idle_gaps.record(record.appended_at_ms)
        return True

    def _apply_event(self, record: LedgerRecord) -> None:
        found = self._applier.apply_record(record)
        if isinstance(found, Slot):
            self._touched[found] = self._dirty[found] = None
        elif found is Unrouted.NOBODY:
            self._touch(self._applier.apply_to_workflow(NOWHERE, record))
        elif found is Unrouted.FORGOTTEN:
            self._touch(self._replays.enqueue(record))
        elif found is Unrouted.UNSEEN:
            self._touch(self._replays.enqueue_child(record))
        elif found is Unrouted.WAITING:
            self._replays.wait(record)
        if self._applier.touched:
            for slot in self._applier.touched:
                self._touch(slot)
            self._applier.touched.clear()
        if self._applier.dead:
            self._send_dead_letters()

    def _send_dead_letters(self) -> None:
        for record, reason in self._applier.dead:
            self._outbox.add(dead_record(self._config, self._partition, record, reason))
        for record, reason in self._applier.nobodys:
            self._outbox.partition_incident(self._partition, record, reason)
        self._applier.dead.clear()
        self._applier.nobodys.clear()

    def _touch(self, slot: Slot) -> None:
        self._touched[slot] = None
        self._dirty[slot] = None

    # --- replay -----------------------------------------------------------------------------------------------------

    def next_replay(self) -> ReplayPass | None:
        """Return the next replay pass, or None if none is needed or one is being read.

        The engine feeds the pass and hands it to `finish_replay`.
        """
        return self._replays.next_pass(self._appended_at_ms)

    def finish_replay(self, replay_pass: ReplayPass) -> None:
        """Adopt the results of a finished pass, then apply the records that were waiting for it."""
        for replay in self._replays.ended(replay_pass, self.applied_to):
            adopted, dropped = self._replays.adopt(replay, self.applied_to, self._appended_at_ms)
            for slot in adopted:
                if slot.pending_replay is not None:
                    self._cancel_output(slot)
                self._touch(slot)
            if dropped is not None:
                self._drop(dropped)
            if adopted:
                replay.heard.tell(self._admission)
            if adopted and replay.is_from_snapshot:
                self._idle_gaps.learn(replay.idle_gaps)
            if adopted and replay.pending_replay.was_gone and not replay.is_gone:
                self._outbox.start_from_snapshot(self._slots.hot(adopted[0]), self._appended_at_ms)
            for record in self._replays.followers(replay):
                started = self._replays.looked_for(replay, record)
                if started is not None:
                    self._touch(self._applier.apply_to_workflow(started, record))
                elif (child := self._replays.overtaken(replay, record, self.applied_to)) is not None:
                    self._cancel_output(child)
                    self._touch(child)
                else:
                    self._apply_event(record)
            for slot in self._slots.of(replay.key):  # an eviction or a status record may have been held back
                self._touched[slot] = None
                if slot.pending_replay is None and _is_running_child(self._slots.hot(slot)) and slot.sent is not None:
                    slot.sent.status = None

    # --- output -----------------------------------------------------------------------------------------------------

    def outputs(self, now_ms: int) -> list[OutputRecord]:
        """Return the records to send now. Each is returned once, except that commands repeat when due."""
        while (slot := self._wakes.take(now_ms)) is not None:
            self._touched[slot] = None
        if self._lanes.replanned:
            self._touched.update((slot, None) for slot in self._lanes.replanned if slot.workflow is not None)
            self._lanes.replanned.clear()
        answers = self._answer_lookups(now_ms) if self._lookups.pending else ()
        touched, self._touched = self._touched, {}
        for slot in touched:
            if slot.pending_replay is None:
                self._update_output(slot, now_ms)
        while (slot := self._admission.next_turn(now_ms)) is not None:
            if slot.pending_replay is None:
                self._update_output(slot, now_ms)
        for incident in self._admission.incidents(now_ms, self._idle_gaps.last_at_ms):
            self._lanes.put_breaker_incident(incident)
        while self._admission.replanned:
            if (slot := self._admission.replanned.pop()).pending_replay is None:
                self._update_output(slot, now_ms)
        self._lanes.publish(now_ms)
        self._looked_at_ms = now_ms
        self._evict_due_runs()
        for answer in answers:
            self._outbox.add(answer)
        return self._outbox.take()

    def _answer_lookups(self, now_ms: int) -> list[OutputRecord]:
        answers, decoded = self._lookups.answer(self.applied_to, now_ms)
        self._touched.update(dict.fromkeys(decoded))  # so that closed runs are put away again
        return answers

    def _update_output(self, slot: Slot, now_ms: int) -> None:
        workflow = slot.workflow or self._slots.hot(slot)
        header = workflow.header
        if header.applied_to > self.applied_to:  # loaded from a snapshot that the partition has not reached yet
            return
        sent = slot.sent
        assert sent is not None
        if workflow.is_quiet:
            self._leases.set(slot, soonest_ms(workflow, self._idle_gaps, now_ms, sent.proposed))
            return
        self._backlog.note(slot, workflow)
        if _is_running_child(workflow) and has_pending_replay(self._slots.of(slot.workflow_key)):
            # A buffered request may already have rolled this child back. Withhold its status record, so that no call
            # passes the fence until the replay ends.
            sent.status = status_signature(workflow)
        may_command = workflow.outstanding or header.undo_request.intent or self._admission.concerns(slot, workflow)
        made = self._plan_commands(slot, workflow, sent, now_ms) if may_command else None
        wake_ms = self._outbox.fill(workflow, sent, made, now_ms)
        self._wakes.set(slot, wake_ms)
        self._leases.set(slot, soonest_ms(workflow, self._idle_gaps, now_ms, sent.proposed))
        self._schedule_snapshot(slot, header)
        if is_settled(workflow):
            if wake_ms is None or not is_being_checked(header):
                self._slots.cool(slot)
            closed_ms = closed_at_ms(workflow)
            self._graces.set(slot, None if closed_ms is None else closed_ms + self._config.grace_ms)
        elif not may_command and wake_ms is None:
            workflow.is_quiet = workflow.is_healthy

    def _plan_commands(self, slot: Slot, workflow: Workflow, sent: SentRecords, now_ms: int) -> Plan | None:
        """Return the workflow's plan, with only the commands that the pauses and limits admit."""
        made = None
        admission = self._admission
        may_be_asked = workflow.probes.known and (workflow.with_notes or workflow.header.is_reviewing)
        if (
            workflow.outstanding
            or workflow.header.phase is FINISHING
            or workflow.header.lease.awaits_agent
            or may_be_asked
        ):
            has_rival_batches = len(workflow.outstanding) > TOOL_BATCHES_MAX  # otherwise every ready step has a place
            made = plan(
                workflow,
                self.applied_to,
                now_ms,
                fresh=sent.commands,
                down_tools=admission.down_tools,
                appended_at_ms=self._appended_at_ms,
                permitted=admission.list_permitted(slot) if has_rival_batches else (),
            )
        checks = []
        if workflow.header.undo_request.intent:
            made = made or Plan([], self.applied_to)
            checks = [it for it in list_dry_checks(workflow, self.applied_to, now_ms) if it.lane in self._config.lanes]
            made.commands += [it for it in checks if it.attributes[DRY_ROLE] != DEPLOYMENT]
        admission.look(slot, workflow)
        if made is not None and made.is_held_up:
            admission.give_up_waiting(slot, workflow)
        if made is not None and made.commands and self._lanes.pauses.active:
            planned, made.commands = made.commands, self._lanes.pauses.admit(made.commands)
            if len(made.commands) < len(planned):  # a paused undo must not keep permits from other tools
                admission.give_up_waiting(slot, workflow, made.commands)
        if made is not None and made.commands:
            made.commands = admission.admit(slot, workflow, made.commands, sent.commands, now_ms)
        inquiries = admission.inquiries
        if workflow.header.undo_request.intent or inquiries.concern(slot, workflow):
            made = made or Plan([], self.applied_to)
            made.commands = inquiries.admit(slot, workflow, made.commands, sent.commands, now_ms)
            made.commands += [it for it in checks if it.attributes[DRY_ROLE] == DEPLOYMENT]
            if (again_ms := inquiries.next_ms(slot)) is not None:
                made.wake(again_ms)
        has_outage = bool(admission.down_tools or admission.outages.tools)
        workflow.is_stalled = has_outage and admission.is_stalled(slot, workflow, now_ms)
        if workflow.coverage.is_used and waits_for_late_undo(workflow):
            workflow.is_stalled = True
        for command in () if made is None else made.commands:
            if DRY_ROLE not in command.attributes:  # the user is told, and nothing waits
                self._lanes.unserved.commanded(slot, command, now_ms)
        return made

    def _evict_due_runs(self) -> None:
        until_ms = self._appended_at_ms - 1 - self._config.held_longer_ms
        evicted = 0
        while evicted < EVICTIONS_MAX and (slot := self._graces.take(until_ms)) is not None:
            self._evict(slot)
            evicted += 1
        self._is_evicting = evicted == EVICTIONS_MAX
        for workflow_id in self._archive.take_expired(self._appended_at_ms):
            self._outbox.delete_archived_status(workflow_id)

    def _evict(self, slot: Slot) -> None:
        """Evict a run whose grace period is over. Its state can be rebuilt from the ledger.

        The run is kept while its id has a pending replay, because buffered events may fall within the grace period.
        """
        if has_pending_replay(self._slots.of(slot.workflow_key)):
            return
        workflow = self._slots.outline(slot)
        is_orphan = workflow.header.phase is NOT_STARTED and closed_at_ms(workflow) is not None
        if is_orphan or is_past_grace(workflow, self._appended_at_ms, self._config.grace_ms):
            self._update_archive(slot, workflow.header)
            if workflow.header.job.remember_for_ms:
                self._ended.add(workflow.header, self._appended_at_ms)
            self._outbox.forget(workflow, self.applied_to, self._appended_at_ms)
            self._drop(slot)

    def _update_archive(self, slot: Slot, header: Header) -> None:
        """Archive the status record of a run that is being evicted, if it was rolled back (see `StatusArchive`).

        Any other run deletes the copy that an earlier run of its id left, which would outlive its own status record.
        """
        if header.phase is NOT_STARTED or header.superseded:
            return
        if header.phase in ROLLBACK_PHASES:
            self._outbox.archive_status(self._slots.hot(slot), self._appended_at_ms)
            self._archive.add(header.workflow_id, self._appended_at_ms)
        elif header.workflow_id in self._archive:
            self._outbox.delete_archived_status(header.workflow_id)
            self._archive.remove(header.workflow_id)

    def _drop(self, slot: Slot) -> None:
        self._dropped.extend(self._slots.changelog_keys(slot))
        for kept in (self._touched, self._dirty):
            kept.pop(slot, None)
        self._cancel_output(slot)
        self._slots.drop(slot)

    def _cancel_output(self, slot: Slot) -> None:
        """Cancel the run's timers and release its permits, so that it produces no more output."""
        for alarms in (self._wakes, self._leases, self._graces, self._snapshot_timers):
            alarms.set(slot, None)
        self._admission.drop(slot)
        self._backlog.drop(slot)

    def _schedule_snapshot(self, slot: Slot, header: Header) -> None:
        after_ms = self._config.carry_after_ms
        if after_ms is not None and header.phase is not NOT_STARTED:
            self._snapshot_timers.set(slot, max(header.started_at_ms, header.replay.snapshot_at_ms) + after_ms)

    def timeouts(self, applied_time_ms: int) -> list[OutputRecord]:
        """Return the events to write to the ledger: due Timeouts, and snapshots of long-running workflows.

        Every event appended before `applied_time_ms` must have been applied.
        """
        made: list[OutputRecord] = []
        if applied_time_ms < self._proposed_at_ms:
            self._reset_timers(applied_time_ms)
        self._proposed_at_ms = applied_time_ms
        while (slot := self._leases.take(applied_time_ms)) is not None:
            made.extend(self._proposals(slot, applied_time_ms))
        while (slot := self._snapshot_timers.take(applied_time_ms)) is not None:
            made.extend(self._build_snapshot(slot, applied_time_ms))
        made.extend(self._lanes.timeouts(self.applied_to, applied_time_ms))
        return made

    def _proposals(self, slot: Slot, applied_time_ms: int) -> list[OutputRecord]:
        made: list[OutputRecord] = []
        if slot.pending_replay is not None:
            return made
        workflow = self._slots.hot(slot)
        sent = slot.sent
        assert sent is not None
        before, sent.proposed = sent.proposed, {}
        for timer in armed_timers(workflow, self._idle_gaps, applied_time_ms):
            if before.get(timer.name, timer.due_ms) <= applied_time_ms:
                again_ms = applied_time_ms + self._config.timeout_again_ms(timer.lease_ms)
                if not put_off(workflow, timer, again_ms):
                    sent.proposed[timer.name] = again_ms
                made.append(self._outbox.ledger_record(build_timeout(workflow, timer), applied_time_ms))
            elif timer.name in before:
                sent.proposed[timer.name] = before[timer.name]
        self._leases.set(slot, soonest_ms(workflow, self._idle_gaps, applied_time_ms, sent.proposed))
        return made

    def _reset_timers(self, applied_time_ms: int) -> None:
        """Reset the timers after ledger time has gone back, which happens when a broker's clock had jumped ahead."""
        for slot in self._leases.later_than(applied_time_ms):
            workflow = self._slots.hot(slot)
            assert slot.sent is not None
            slot.sent.proposed = {}
            workflow.reconciliations.invalidate_all()
            self._leases.set(slot, soonest_ms(workflow, self._idle_gaps, applied_time_ms, slot.sent.proposed))

    def _build_snapshot(self, slot: Slot, now_ms: int) -> list[OutputRecord]:
        if slot.pending_replay is not None:
            return []
        workflow = self._slots.hot(slot)
        if workflow.header.phase in CLOSED_PHASES and closed_at_ms(workflow) is not None:
            self._slots.cool(slot)  # a restore sets this timer for closed runs too
            return []
        self._snapshot_timers.set(slot, now_ms + self._config.snapshot_again_ms)  # until the ledger has it
        parts = build_snapshot_events(workflow, self._contracts, self._idle_gaps, self.applied_to, now_ms)
        return [self._outbox.snapshot_record(part) for part in parts]

    def next_due_ms(self) -> int | None:
        """Return when `outputs`, `timeouts` or `next_replay` next has work without a new record, or None if never."""
        if self._replays.is_wanted:
            return 0
        if self._is_evicting:
            return self._looked_at_ms
        soonest_ms = self._admission.next_due_ms(self._looked_at_ms)
        timers = self._wakes.next_ms(), self._leases.next_ms(), self._snapshot_timers.next_ms()
        lanes = self._lanes
        for at_ms in (
            *timers,
            lanes.unserved.next_due_ms(),
            lanes.pauses.snapshot_due_ms(),
            lanes.checks.next_due_ms(),
        ):
            if at_ms is not None and (soonest_ms is None or at_ms < soonest_ms):
                soonest_ms = at_ms
        return soonest_ms

    # --- checkpoints ------------------------------------------------------------------------------------------------

    def changes(self) -> list[StateRecord]:
        """Return the changelog records produced since the last call."""
        made: list[StateRecord] = [
            (changelog.CONTRACT_PREFIX + name.encode(), data) for name, data in self._contracts.take_new()
        ]
        made.extend((key, None) for key in self._dropped)
        for slot in self._dirty:
            made.extend(_encode_changes(slot))
        made.extend(self._admission.changes())
        made.extend(self._lanes.incidents.changes())
        made.extend(self._archive.changes())
        self._threads.expire(self._appended_at_ms)
        made.extend(self._threads.changes())
        made.extend(self._ended.changes())
        if made or self._kept_to < self.applied_to or self._lanes_kept != self._outbox.lanes_missing:
            self._kept_to = self.applied_to
            self._lanes_kept = set(self._outbox.lanes_missing)
            value = changelog.encode_partition(self._idle_gaps, self._outbox.lanes_missing)
            made.append((changelog.PARTITION_KEY, value))
        self._dropped.clear()
        self._dirty = {}
        chilled = dict(self._slots.chill(self._touched))
        for slot, workflow in chilled.items():
            slot.is_finished = closed_at_ms(workflow) is not None
            if slot.is_finished:
                self._snapshot_timers.set(slot, None)
        self._slots.put_away(list(chilled))
        return made

    def close(self) -> None:
        """Discard the storage of closed runs."""
        self._slots.close()

    # --- inspection -------------------------------------------------------------------------------------------------

    def backlog(self, incidents: Iterable[Incident] = ()) -> Backlog:
        """Return what is waiting, including these open `incidents`, which a wrapper stores."""
        others = list(list_incident_items([*incidents, *self._lanes.incidents.list_open()]))
        for workflow_id, _ in self._outbox.lanes_missing:
            if (workflow := self.workflow(workflow_id)) is not None:
                others.append((Group(Item.INCIDENT, "", "lane_missing"), workflow.header.rollback.at_ms))
        return Backlog(
            self._partition, self._appended_at_ms, self._backlog.totals(others), self._ended.forgotten_until_ms
        )

    def workflow(self, workflow_id: str) -> Workflow | None:
        """Return the newest started run of a workflow id, for tests and inspection."""
        held = [self._slots.hot(slot) for slot in self._slots.of(workflow_id.encode()) if slot.pending_replay is None]
        begun = [w for w in held if w.header.parent_link is None or not w.header.parent_link.is_placeholder]
        return begun[-1] if begun else None

    def workflow_ids(self) -> list[str]:
        return [key.decode() for key in self._slots.workflow_keys()]

    def open_workflows(self) -> int:
        """Return the number of decoded runs that are not closed."""
        return sum(1 for slot in self._slots if slot.workflow is not None and not is_settled(slot.workflow))

    def breaker(self, tool: str) -> Breaker:
        """Return a tool's circuit breaker."""
        return self._admission.breaker(tool)

    def held(self) -> int:
        """Return the number of loaded runs, in any phase."""
        return len(self._slots)


def _is_running_child(workflow: Workflow) -> bool:
    return workflow.header.parent_link is not None and workflow.header.phase is RUNNING


def _encode_changes(slot: Slot) -> list[StateRecord]:
    made: list[StateRecord] = []
    if slot.pending_replay is not None:
        return [(slot.key, changelog.encode_pending_replay(slot.pending_replay))]
    workflow = slot.workflow
    assert workflow is not None
    for number in workflow.changed:
        if number is None:
            slot.header = changelog.encode_header(workflow.header)
            made.append((slot.key, slot.header))
        else:
            while len(slot.steps) <= number:
                slot.steps.append(None)
            data = slot.steps[number] = changelog.encode_step(workflow.steps[number])
            made.append((changelog.step_key(slot.key, number), data))
    workflow.changed.clear()
    return made
