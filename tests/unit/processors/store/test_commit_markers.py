"""Which records of the Faust engine's changelog count as committed, for any writer and position."""

from __future__ import annotations

from dataclasses import dataclass, field

import pytest
from hypothesis import given
from hypothesis import strategies as st

from amends.processors.store.commit_markers import (
    COMMIT_MARKER_KEY,
    ChangelogResolver,
    ResolvedChangelog,
    StateVersion,
    VersionStamp,
    read_stamp,
)

KEYS = (b"a", b"b", b"c")
Record = tuple[bytes, bytes | None, VersionStamp]


def mark(applied_to: int, *, rebuilds: int = 0, writer: int = 1) -> VersionStamp:
    return VersionStamp(StateVersion(rebuilds, applied_to), writer)


def seal(applied_to: int, *, rebuilds: int = 0, writer: int = 1) -> Record:
    return (COMMIT_MARKER_KEY, b"", mark(applied_to, rebuilds=rebuilds, writer=writer))


def restored(*log: Record) -> ResolvedChangelog:
    restoring = ChangelogResolver()
    for record in log:
        restoring.take(*record)
    return restoring.ended()


def test_a_version_stamp_is_read_as_it_was_written() -> None:
    written = mark(7, rebuilds=2, writer=2**62 - 1)
    assert read_stamp([("other", b"x"), *written.headers()]) == written


@pytest.mark.parametrize("headers", [[], [("amends-mark", b"short")]])
def test_a_record_of_another_program_is_refused(headers: list[tuple[str, bytes]]) -> None:
    with pytest.raises(ValueError, match="mark"):
        read_stamp(headers)


def test_nothing_counts_before_the_first_commit_marker() -> None:
    found = restored((b"a", b"1", mark(3)))
    assert found.state == {}
    assert found.committed_version is None
    assert found.keys == {b"a"}


def test_records_of_a_checkpoint_that_was_not_finished_do_not_count() -> None:
    assert restored((b"a", b"1", mark(3)), seal(3), (b"a", b"2", mark(5))).state == {b"a": b"1"}


def test_unfinished_records_count_once_a_later_commit_marker_covers_them() -> None:
    log = [(b"a", b"1", mark(3)), seal(3), (b"a", b"2", mark(5)), (b"b", b"1", mark(8)), seal(8)]
    assert restored(*log).state == {b"a": b"2", b"b": b"1"}


def test_uncommitted_keys_are_listed_with_their_committed_values() -> None:
    log = [(b"a", b"1", mark(3)), seal(3), (b"a", b"2", mark(5)), (b"b", b"1", mark(4)), (b"b", b"2", mark(5))]
    assert restored(*log).contested == {b"a": b"1", b"b": None}
    assert restored(*log, seal(5)).contested == {}
    assert restored(*log, seal(3, rebuilds=1)).contested == {}, "a new era outranks it"


def test_a_half_written_replay_is_gone_once_the_next_owner_has_overwritten_it() -> None:
    """A workflow that was replayed is written, half of it, by one who dies; the next owner knows nothing of it."""
    log = [(b"parked", b"w", mark(3)), seal(3), (b"header", b"w", mark(5))]
    over = [(key, value, mark(8, writer=2)) for key, value in restored(*log).contested.items()]
    assert restored(*log, seal(8, writer=2)).state == {b"parked": b"w", b"header": b"w"}, "without it, half counts"
    assert restored(*log, *over, seal(8, writer=2)).state == {b"parked": b"w"}


def test_a_replaced_process_cannot_win_with_a_late_write_of_a_higher_version() -> None:
    """Both replay a workflow. The one that sleeps was further on; its half comes once the owner is beyond, too."""
    log = [(b"w", b"parked", mark(3)), seal(3), (b"w", b"parked", mark(4, writer=2)), seal(4, writer=2)]
    late = [(b"w", b"header without steps", mark(5))]
    found = restored(*log, *late, seal(8, writer=2))
    assert found.state == {b"w": b"parked"}
    assert found.again == [(b"w", b"parked", mark(4, writer=2))]
    assert found.contested == {b"w": b"parked"}, "or the next owner's seal would have it count"
    over = [(b"w", b"parked", mark(9, writer=3)), seal(9, writer=3)]
    assert restored(*log, *late, seal(8, writer=2), *over).state == {b"w": b"parked"}


def test_a_late_record_of_a_process_that_was_replaced_does_not_win() -> None:
    log = [(b"a", b"new", mark(9)), seal(9), (b"a", b"old", mark(4, writer=2)), seal(4, writer=2)]
    assert restored(*log).state == {b"a": b"new"}
    assert restored(*log).committed_version == StateVersion(0, 9)


def test_duplicated_or_reordered_writes_change_nothing() -> None:
    """Faust's producer is not idempotent."""
    log = [(b"a", b"1", mark(3)), (b"b", b"1", mark(3)), seal(3), (b"a", b"2", mark(5)), seal(5)]
    for again in log:
        assert restored(*log, again).state == restored(*log).state
        assert restored(*log, again).committed_version == StateVersion(0, 5)
    assert restored(log[0], log[3], log[1], log[4], log[2]).state == restored(*log).state


def test_an_older_state_after_a_tombstone_stays_dropped() -> None:
    found = restored((b"a", b"old", mark(2)), (b"a", None, mark(9)), seal(9), (b"a", b"old", mark(4, writer=2)))
    assert found.state == {}
    assert found.again == [(b"a", None, mark(9))]


def test_a_committed_record_that_is_not_last_is_rewritten_with_its_version_stamp() -> None:
    log = [(b"a", b"new", mark(9)), seal(9), (b"a", b"old", mark(4, writer=2)), seal(4, writer=2)]
    assert restored(*log).again == [(COMMIT_MARKER_KEY, b"", mark(9)), (b"a", b"new", mark(9))]
    assert restored(*log, *restored(*log).again).again == []


def test_a_higher_rebuild_counter_outranks_all_earlier_records() -> None:
    log = [
        (b"a", b"1", mark(90)),
        (b"z", b"1", mark(90)),
        seal(90),
        (b"a", b"2", mark(4, rebuilds=1)),
        seal(4, rebuilds=1),
    ]
    assert restored(*log).state == {b"a": b"2"}
    assert restored(*log).keys == {b"a", b"z"}
    assert restored(*log, (b"y", b"1", mark(95)), seal(95)).state == {b"a": b"2"}


def test_an_uncommitted_rebuild_keeps_the_old_state_and_its_counter_is_not_reused() -> None:
    found = restored((b"a", b"1", mark(9)), seal(9), (b"a", b"2", mark(4, rebuilds=1)))
    assert found.state == {b"a": b"1"}
    assert found.rebuilds_max == 1


# --- any schedule of owners and zombies -------------------------------------------------------------------------------


def state_at(events: list[bytes], offset: int) -> dict[bytes, bytes]:
    """The state machine of these tests: per key how many events there were; every fifth drops it."""
    counts: dict[bytes, int] = {}
    for key in events[: offset + 1]:
        counts[key] = (counts.get(key, 0) + 1) % 5
    return {key: b"%d" % count for key, count in counts.items() if count}


@dataclass
class Owner:
    """A process that has taken over, and goes on whether others have since or not."""

    writer: int
    applied_to: int
    pending: list[Record] = field(default_factory=list[Record])

    def cut(self, events: list[bytes]) -> None:
        end = len(events) - 1
        if self.pending or end <= self.applied_to:
            return
        state, own = state_at(events, end), mark(end, writer=self.writer)
        changed = dict.fromkeys(events[self.applied_to + 1 :])
        self.pending = [(key, state.get(key), own) for key in changed] + [(COMMIT_MARKER_KEY, b"", own)]
        self.applied_to = end


actions = st.lists(
    st.one_of(
        st.tuples(st.just("fact"), st.integers(0, 2)),
        st.tuples(st.sampled_from(("cut", "write", "write", "write", "take")), st.integers(0, 1)),
        st.tuples(st.sampled_from(("rewrite", "compact")), st.just(0)),
    ),
    max_size=100,
)


def compacted(log: list[Record]) -> list[Record]:
    last = {record[0]: index for index, record in enumerate(log)}
    return [record for index, record in enumerate(log) if last[record[0]] == index]


@given(actions)
def test_any_schedule_of_owners_and_zombies_restores_the_state_of_the_highest_commit_marker(
    done: list[tuple[str, int]],
) -> None:
    events: list[bytes] = []
    log: list[Record] = []
    owners = [Owner(0, -1), Owner(1, -1)]
    for number, (what, which) in enumerate(done):
        owner = owners[which % 2]
        if what == "fact":
            events.append(KEYS[which])
        elif what == "cut":
            owner.cut(events)
        elif what == "write" and owner.pending:
            log.append(owner.pending.pop(0))
        elif what == "take":
            sealed = restored(*log).committed_version
            owners[which] = Owner(2 + number, -1 if sealed is None else sealed.applied_to)
        elif what == "rewrite":
            log.extend(restored(*log).again)
        elif what == "compact" and not restored(*log).again:
            # Compaction must not overtake the writing again, nor what an owner is about to seal.
            log = compacted(log) if not any(each.pending for each in owners) else log
        found = restored(*log)
        wanted = {} if found.committed_version is None else state_at(events, found.committed_version.applied_to)
        assert found.state == wanted


# --- and what changes without an event --------------------------------------------------------------------------------

REPLAY, HEADER, STEP = b"p", b"header", b"step"
PENDING = b"parked"


@dataclass
class Applying:
    """An owner of one workflow that was forgotten: the event REPLAY has it replayed, which is done at any later time,
    and then counts its events up to there. Kept as a header and a step, which tells nothing until the replay."""

    writer: int
    applied_to: int
    count: bytes | None = None
    """What is known of it; None: nothing, it was not named."""
    committed_version: StateVersion | None = None
    contested: dict[bytes, bytes | None] = field(default_factory=dict[bytes, bytes | None])
    changed: bool = False
    pending: list[Record] = field(default_factory=list[Record])

    @classmethod
    def taking(cls, writer: int, log: list[Record]) -> Applying:
        found = restored(*log)
        applied_to = -1 if found.committed_version is None else found.committed_version.applied_to
        count = found.state.get(HEADER)
        return cls(writer, applied_to, count, found.committed_version, found.contested, changed=count == PENDING)

    def process(self, events: list[bytes]) -> None:
        for offset in range(self.applied_to + 1, len(events)):
            if events[offset] == REPLAY and self.count is None:
                self.count, self.changed = PENDING, True
            elif self.count not in (None, PENDING):
                self.count, self.changed = b"%d" % (offset + 1), True
            self.applied_to = offset

    def replay(self) -> None:
        if self.count == PENDING:
            self.count, self.changed = b"%d" % (self.applied_to + 1), True

    def cut(self) -> bytes | None:
        """Begin a checkpoint, if there is anything to keep; return what it holds."""
        if self.pending or (
            not self.changed
            and self.committed_version is not None
            and self.committed_version.applied_to == self.applied_to
        ):
            return None
        rank = (
            StateVersion(0, self.applied_to)
            if self.committed_version is None
            else self.committed_version.following(self.applied_to)
        )
        own, changes = VersionStamp(rank, self.writer), dict(self.contested)
        if self.changed:
            changes[HEADER] = self.count
            if self.count != PENDING:
                changes[STEP] = self.count
        self.pending = [*((key, value, own) for key, value in changes.items()), (COMMIT_MARKER_KEY, b"", own)]
        self.committed_version, self.contested, self.changed = rank, {}, False
        return self.count or b""


applying = st.lists(
    st.one_of(
        st.tuples(st.sampled_from(("fact", "park", "rewrite", "compact")), st.just(0)),
        st.tuples(st.sampled_from(("fold", "refold", "cut", "write", "keep", "take")), st.integers(0, 2)),
    ),
    min_size=20,
    max_size=120,
)


@pytest.mark.slow
@given(applying)
def test_a_replayed_workflow_is_never_restored_partly_or_from_another_owners_progress(
    done: list[tuple[str, int]],
) -> None:
    play(done)


def play(done: list[tuple[str, int]]) -> None:
    """Play a schedule; what counts is always what the writer of the highest seal knew."""
    events: list[bytes] = []
    log: list[Record] = []
    kept: dict[VersionStamp, bytes] = {}
    owners = [Applying(number, -1) for number in range(3)]
    for number, (what, which) in enumerate(done):
        owner = owners[which]
        if what in ("fact", "park"):
            events.append(REPLAY if what == "park" else b"f")
        elif what == "fold":
            owner.process(events)
        elif what == "refold":
            owner.replay()
        elif what == "cut" and (holds := owner.cut()) is not None:
            kept[owner.pending[-1][2]] = holds
        elif what == "write" and owner.pending:
            log.append(owner.pending.pop(0))
        elif what == "keep":
            log.extend(owner.pending)
            owner.pending.clear()
        elif what == "take":
            owners[which] = Applying.taking(3 + number, log)
        elif what == "rewrite":
            log.extend(restored(*log).again)
        elif what == "compact" and not restored(*log).again:
            # It comes a day later, when nobody lives who was replaced.
            log = compacted(log)
            owners = [Applying.taking(3 + number + 1_000 * each, log) for each in range(3)]
        restoring = ChangelogResolver()
        for record in log:
            restoring.take(*record)
        if restoring._commit_marker is not None:
            state = restoring.ended().state
            assert state.get(HEADER, b"") == kept[restoring._commit_marker]
            if state.get(HEADER, PENDING) != PENDING:
                assert state[STEP] == state[HEADER], "a header has its step"
