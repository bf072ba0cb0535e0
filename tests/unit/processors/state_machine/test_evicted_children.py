"""Child workflows and requests that are evicted, replayed, duplicated or started long after being announced."""

from __future__ import annotations

from dataclasses import replace

import pytest
from tests.support.parent_child_builders import CONFIG, GRACE_MS, parent_with_child, time_passes
from tests.support.parent_child_cluster import BOOK, PAY, SHIP, TOPICS, ParentChildCluster

from amends.processors.engines.in_memory.engine import StoredRecord
from amends.processors.model.config import PartitionConfig
from amends.processors.model.state.base import NOWHERE
from amends.processors.model.state.header import Header
from amends.processors.state_machine.decode import ORIGINAL_OFFSET_HEADER
from amends.processors.state_machine.partition import Partition
from amends.processors.transitions.child_side import ANNOUNCED_MAX, CLOCKS_MS
from amends.schemas.attributes.children import CHILD_STARTED_OFFSET
from amends.schemas.commands import Phase, StatusRecord
from amends.schemas.facts import Decision, Party, Resolution, WorkflowEvent, WorkflowStatus
from amends.schemas.serialization.codec import decode, encode

SHORT_MS = CLOCKS_MS // 2
"""A grace so short that who looks for a child on the ledger meets what was forgotten before."""
LONG_MS = 3 * CLOCKS_MS
"""A grace so long that who does so does not meet the life that refused the child."""


def started_rolled_back_and_forgotten() -> ParentChildCluster:
    """A child that began when its parent had asked for its undoing and closed; all of that is forgotten."""
    made = ParentChildCluster(PartitionConfig(grace_ms=SHORT_MS))
    made.start("p")
    announced = made.announce("p", "d")
    made.failed("p")
    made.settle()
    made.start("d", parent="p", announced=announced)
    made.settle()
    assert (made.phase("p"), made.phase("d")) == ("COMPENSATED", "COMPENSATED")
    time_passes(made, SHORT_MS + 1)
    assert made.held("p") is made.held("d") is None
    return made


def shipped(made: ParentChildCluster) -> int:
    """Have `d` do its work as the child of `p`; return where it began."""
    made.child("p", "d")
    made.did("d", "ship", SHIP)
    made.succeeded("d")
    made.settle()
    return made.starts["d"]


def test_a_repeated_start_of_an_evicted_child_does_not_hide_it_from_its_parent() -> None:
    """Seen by the simulation (seed 301332): the repeat began an instance without steps, and that answered."""
    made, _ = parent_with_child()
    time_passes(made, GRACE_MS + 1)
    assert made.held("d") is None
    made.add(made.events("d")[0])
    made.settle()
    made.failed("p")
    made.settle()
    assert made.undone == ["pay", "ship", "book"]
    assert made.phase("p") == "COMPENSATED"


def test_a_parents_request_is_kept_while_an_event_from_its_grace_period_waits() -> None:
    """Seen by the simulation (seed 20020027): a processor that came late looked for the child twice, forgot in between
    that it had been asked for, and the child began as if nobody had."""
    made = ParentChildCluster(CONFIG)
    away = made.partition_of("d")
    made.start("p")
    made.failed("p")
    first = made.announce("p", "d")
    made.settle(only=lambda partition: partition != away)
    made.announce("p", "d")
    made.settle(only=lambda partition: partition != away)
    assert len(made.requests("d")) == 2
    asked = made.start("d", parent="p", announced=first)
    time_passes(made, GRACE_MS + 1)
    made.settle()
    records = made.broker.read(TOPICS.workflows, made.partition_of("d"))
    told = [decode(record.value) for record in records if record.key == b"d" and record.value is not None]
    assert [(e.phase.value, e.answers_offset) for e in told if isinstance(e, StatusRecord)] == [("COMPENSATED", asked)]
    assert made.held("d") is None


def test_a_child_started_long_after_its_announcement_is_rolled_back() -> None:
    """Seen by the simulation (seed 999): what its parent asked meanwhile may be forgotten."""
    made = ParentChildCluster(CONFIG)
    made.start("p")
    announced = made.announce("p", "d")
    made.failed("p")
    made.settle()
    time_passes(made, GRACE_MS + 1)
    asked = made.start("d", parent="p", announced=announced)
    made.settle()
    status = made.status("d")
    assert (status.phase.value, status.answers_offset) == ("COMPENSATED", asked)
    made.did("d", "ship", SHIP)  # an agent that did not look
    made.settle()
    assert (made.undone, made.phase("d")) == (["ship"], "COMPENSATED")


def test_a_child_resumed_long_after_its_announcement_is_rolled_back() -> None:
    made = ParentChildCluster(CONFIG)
    made.start("p")
    made.child("p", "d")
    made.did("d", "ship", SHIP)
    begun = made.starts["d"]
    made.report("p", WorkflowStatus.SAVEPOINT, savepoint="s")
    second = made.announce("p", "d")
    made.report("p", WorkflowStatus.ROLLBACK_REQUESTED, savepoint="s")
    made.settle()
    time_passes(made, GRACE_MS + 1)
    assert made.phase("d") == "RUNNING"
    made.start("d", parent="p", announced=second, resumes=True)
    made.starts["d"] = begun
    made.settle()
    assert (made.phase("d"), made.undone) == ("COMPENSATED", ["ship"])


@pytest.mark.parametrize("is_asked", [False, True])
def test_a_resume_that_is_redriven_after_a_later_one_starts_no_rollback(is_asked: bool) -> None:
    """Found by review: nobody could read it at the time; written anew, it was late, or met what its parent had asked
    of it, and rolled back the child that another process went on with."""
    made = ParentChildCluster(CONFIG)
    made.start("p")
    made.child("p", "d")
    begun = made.starts["d"]
    made.did("d", "ship", SHIP)
    made.settle()
    made.report("p", WorkflowStatus.SAVEPOINT, savepoint="s")
    unread = made.announce("p", "d")
    if is_asked:
        made.report("p", WorkflowStatus.ROLLBACK_REQUESTED, savepoint="s")
        made.settle()
    else:
        time_passes(made, GRACE_MS // 2 + 1)
    last = made.announce("p", "d", epoch=int(is_asked))
    made.start("d", parent="p", announced=last, resumes=True)
    made.settle()
    resume = made.events("d")[-1]
    assert isinstance(resume, WorkflowEvent)
    again = replace(
        resume,
        attributes={**resume.attributes, CHILD_STARTED_OFFSET: str(unread)},
        child_started_at_ms=made.broker.read(TOPICS.ledger, made.partition_of("p"), unread, 1)[0].appended_at_ms,
    )
    made.broker.append(TOPICS.ledger, key=b"d", value=encode(again), headers=[(ORIGINAL_OFFSET_HEADER, b"7")])
    made.settle()
    assert (made.phase("d"), made.undone) == ("RUNNING", [])
    held = made.held("d")
    assert held is not None
    assert held.header.started_offset == begun
    made.report("p", WorkflowStatus.FAILED, epoch=int(is_asked))
    made.settle()
    assert (made.phase("p"), made.phase("d"), made.undone) == ("COMPENSATED", "COMPENSATED", ["ship"])


def test_a_repeat_of_a_resume_that_is_no_longer_remembered_starts_no_rollback() -> None:
    made = ParentChildCluster(CONFIG)
    made.start("p")
    made.child("p", "d")
    for _ in range(ANNOUNCED_MAX + 1):
        made.start("d", parent="p", announced=made.announce("p", "d"), resumes=True)
    made.settle()
    time_passes(made, GRACE_MS + 1)
    repeated = made.events("d")[1]
    made.add(repeated)
    made.settle()
    held = made.held("d")
    assert held is not None
    assert held.header.parent_link is not None
    assert made.phase("d") == "RUNNING"
    assert list(held.header.parent_link.announced) == sorted(held.header.parent_link.announced)


def test_a_repeated_start_of_a_long_lived_child_starts_no_rollback() -> None:
    made = ParentChildCluster(CONFIG)
    made.start("p")
    made.child("p", "d")
    made.settle()
    time_passes(made, GRACE_MS + 1)
    made.add(made.events("d")[0])
    made.settle()
    assert made.phase("d") == "RUNNING"


def test_a_repeated_start_of_an_evicted_child_is_not_taken_for_the_next_one() -> None:
    """Seen by the simulation (seed 154): the second child of the id answered for both."""
    made, _ = parent_with_child()
    time_passes(made, GRACE_MS + 1)
    second = made.announce("p", "d")
    made.start("d", parent="p", announced=second)
    made.add(made.events("d")[0])
    made.did("d", "pack", SHIP)
    made.settle()
    made.failed("p")
    made.settle()
    assert made.undone == ["pack", "pay", "ship", "book"]
    assert made.phase("p") == "COMPENSATED"


def test_a_child_rolled_back_at_its_start_is_rolled_back_again_when_a_late_event_replays_it() -> None:
    made = started_rolled_back_and_forgotten()
    made.did("d", "ship", SHIP)
    made.settle()
    assert (made.undone, made.phase("d")) == (["ship"], "COMPENSATED")


def test_a_new_run_of_a_parent_revives_no_child_of_the_previous_run() -> None:
    """Seen by the simulation (seed 301479): looked for on the ledger, the child of the first life, of which nothing was
    left, came up RUNNING, and the second life's child resumed it."""
    made = started_rolled_back_and_forgotten()
    made.start("p")
    made.did("p", "book", BOOK)
    announced = made.announce("p", "d")
    made.failed("p")
    made.settle()
    assert made.held("d") is None
    made.start("d", parent="p", announced=announced, resumes=True)
    made.did("d", "ship", SHIP)
    made.settle()
    assert made.undone == ["book", "ship"]
    assert (made.phase("p"), made.phase("d")) == ("COMPENSATED", "COMPENSATED")


def test_an_evicted_child_answers_a_repeated_request_with_its_closing_status() -> None:
    """Seen by the simulation (seed 402398): asked again by a zombie, it was taken for one that never began, and its
    parent, closed with a loss, was told that all was undone."""
    made, _ = parent_with_child()
    made.failing.add("ship")
    made.failed("p")
    made.settle()
    made.add(
        Resolution("d", Decision.ACCEPT_LOSS, Party.PERSON, "ann", step_id="ship", workflow_offset=made.starts["d"])
    )
    made.settle()
    request = made.requests("d")[-1]
    time_passes(made, GRACE_MS + 1)
    assert made.held("p") is made.held("d") is None
    made.add(request)
    made.settle()
    assert made.answers("p")[-1] == "CLOSED_WITH_LOSS"
    assert made.held("p") is made.held("d") is None, "their grace is over, as it was"


def test_a_rejected_start_hides_no_child_that_began_soon_after_it() -> None:
    """Found by review: read from where the parent announced the child, the STARTED that an earlier life had refused
    began an instance, and the child's own start resumed that."""
    made = ParentChildCluster(CONFIG)
    made.start("p")
    made.child("p", "d")
    made.succeeded("d")
    made.settle()
    made.now_ms += GRACE_MS - 1_000
    made.child("p", "d")  # within the grace: refused
    made.settle()
    made.now_ms += 2_000
    begun = shipped(made)
    time_passes(made, GRACE_MS + 1)
    assert made.held("d") is None
    made.report("d", WorkflowStatus.ROLLBACK_REQUESTED, writer=Party.PERSON, by="ann", reason="wrong")
    made.settle()
    assert (made.undone, made.phase("d")) == (["ship"], "COMPENSATED")
    held = made.held("d")
    assert held is not None
    assert held.header.started_offset == begun


def test_a_rejected_start_hides_no_child_that_a_replay_searches_for() -> None:
    """Found by review: the life that refused it stands before what is read, so it seemed to begin an instance, and the
    child's own start to resume that; the parent was told COMPENSATED of a child without steps."""
    made = ParentChildCluster(PartitionConfig(grace_ms=LONG_MS))
    made.start("d")  # a workflow of its own
    made.succeeded("d")
    made.start("p")
    made.settle()
    made.now_ms += LONG_MS - 20_000
    made.start("d", parent="p", announced=made.announce("p", "d"))  # refused: told once more
    made.add(made.events("d")[-1])
    made.settle()
    made.now_ms += 40_000
    begun = shipped(made)
    time_passes(made, LONG_MS + 1)
    time_passes(made, LONG_MS + 1)
    assert made.held("d") is None
    made.failed("p")
    made.settle()
    assert (made.undone, made.phase("p")) == (["ship"], "COMPENSATED")
    held = made.held("d")
    assert held is not None
    assert (held.header.started_offset, held.header.phase) == (begun, Phase.COMPENSATED)


def test_evicted_children_are_replayed_together() -> None:
    """Found by review: each was read for alone once more from where it was announced, a hundred passes for a hundred,
    and whoever was wanted meanwhile waited for all of them."""
    made = ParentChildCluster(CONFIG)
    made.start("p")
    children = [id for id in (f"child-{n}" for n in range(40)) if made.partition_of(id) == 1]
    for child in children:
        made.child("p", child)
        made.did(child, f"ship {child}", SHIP)
        made.succeeded(child)
    made.settle()
    time_passes(made, GRACE_MS + 1)
    for child in children:
        made.report(child, WorkflowStatus.ROLLBACK_REQUESTED, writer=Party.PERSON, by="ann", reason="wrong")
    ledger = made.broker.read(TOPICS.ledger, 1)
    partition = Partition(1, CONFIG)
    for record in ledger:
        partition.apply_record(record)
        partition.outputs(record.appended_at_ms)
    assert all(partition.workflow(child) is None for child in children)
    assert _read(partition, ledger) == 2
    assert [held.header.phase.value for child in children if (held := partition.workflow(child))] == [
        "TURNED" for _ in children
    ]


def applied(ledger: list[StoredRecord], *, reads_at: int, dies_at: int = -1) -> Partition:
    """Return what is made of a ledger partition whose stretches are read once all up to `reads_at` is applied, by one
    that takes over from another at `dies_at`."""
    partition = Partition(1, CONFIG)
    kept: list[tuple[bytes, bytes | None]] = []
    for record in ledger:
        partition.apply_record(record)
        kept += partition.changes()
        if record.offset == dies_at:
            partition = Partition(1, CONFIG)
            for key, value in kept:
                partition.restore(key, value)
            partition.restored(record.offset)
        if record.offset >= reads_at:
            _read(partition, ledger)
            kept += partition.changes()
    _read(partition, ledger)
    return partition


def _read(partition: Partition, ledger: list[StoredRecord]) -> int:
    """Read the ledger for all that are to be replayed; return in how many passes."""
    passes = 0
    while (stretch := partition.next_replay()) is not None:
        stretch.located(0)
        stretch.begins_at(0)
        for record in ledger[stretch.from_offset : stretch.to_offset + 1]:
            stretch.take(record)
        partition.finish_replay(stretch)
        passes += 1
    return passes


@pytest.mark.slow
@pytest.mark.parametrize("begins", [False, True])
def test_a_child_that_starts_during_the_search_for_it_is_rolled_back_from_its_start(begins: bool) -> None:
    """Seen by the simulation (seeds 1001156, 1003162, 1025103): asked for under its second announcement, it was resumed
    under that while the ledger was read for it, and rolled back when that was read; what it did meanwhile counted."""
    made = ParentChildCluster(CONFIG)
    made.start("p")
    first = made.announce("p", "d")
    if not begins:
        made.start("d", parent="p", announced=first)
        made.did("d", "ship", SHIP)
    second = made.announce("p", "d")
    made.failed("p")
    made.settle(only=lambda partition: partition == made.partition_of("p"))
    for step_id in ("pay", "book"):
        made.start("d", parent="p", announced=first if begins and step_id == "pay" else second, resumes=True)
        made.did("d", step_id, PAY)
        made.failed("d")
    ledger = made.broker.read(TOPICS.ledger, made.partition_of("d"))
    at_once = applied(ledger, reads_at=0)
    told = at_once.workflow("d")
    assert told is not None
    assert told.header.epoch == 1
    for reads_at in range(len(ledger)):
        for dies_at in range(-1, len(ledger)):
            held = applied(ledger, reads_at=reads_at, dies_at=dies_at).workflow("d")
            assert held is not None
            assert (held.header, held.steps) == (told.header, told.steps), (reads_at, dies_at)


def test_a_repeated_start_does_not_duplicate_the_parents_request() -> None:
    """Seen by the simulation (seed 441049): each STARTED of a child added the request that it was born under."""
    made = ParentChildCluster(CONFIG)
    made.start("p")
    announced = made.announce("p", "d")
    made.failed("p")
    made.settle()
    made.start("d", parent="p", announced=announced)
    made.settle()
    begun = made.events("d")[-1]
    for again in (made.requests("d")[-1], begun):
        made.add(again)
        made.settle()
    held = made.held("d")
    assert held is not None
    assert held.header.parent_link is not None
    assert [ask.announced for ask in held.header.parent_link.asks] == [announced]


@pytest.mark.parametrize("second_life", [False, True])
def test_a_request_for_a_child_in_memory_does_not_wait_for_the_search_for_another(second_life: bool) -> None:
    """Seen by the simulation (seeds 1188720, 1201662, 1202778, 1222522): it waited, the child's own events did not, and
    behind those it was taken for known: the child was rolled back by a later repeat, or never."""
    made = ParentChildCluster(CONFIG)
    made.start("p")
    announced = made.announce("p", "d")
    made.start("d", parent="p", announced=announced)
    made.did("d", "ship", SHIP)
    never_begun = made.announce("p", "d")
    made.failed("p")
    made.settle(only=lambda partition: partition == made.partition_of("p"))
    request = made.requests("d")[-1]
    assert request.attributes[CHILD_STARTED_OFFSET] == str(never_begun)
    made.add(replace(request, attributes={**request.attributes, CHILD_STARTED_OFFSET: str(announced)}))
    made.did("d", "pay", PAY)
    if second_life:
        made.start("d", parent="p", announced=never_begun, resumes=True)
    ledger = made.broker.read(TOPICS.ledger, made.partition_of("d"))
    told = applied(ledger, reads_at=0).workflow("d")
    assert told is not None
    assert told.header.phase is Phase.TURNED
    for reads_at in range(len(ledger)):
        for dies_at in range(-1, len(ledger)):
            held = applied(ledger, reads_at=reads_at, dies_at=dies_at).workflow("d")
            assert held is not None
            assert (held.header, held.steps) == (told.header, told.steps), (reads_at, dies_at)


@pytest.mark.slow
@pytest.mark.parametrize("asked_again", [False, True])
@pytest.mark.parametrize("resumed", [(1,), (2,), (3,), (1, 2), (0, 3), (3, 1)], ids=str)
def test_a_waiting_request_is_not_overtaken_by_the_childs_resume(resumed: tuple[int, ...], asked_again: bool) -> None:
    """Seen by the simulation (seed 108093511): it waited behind another request, the child was resumed under its
    announcement meanwhile, and it was taken for known: the child was rolled back by a later repeat."""
    made = ParentChildCluster(CONFIG)
    made.start("p")
    made.child("p", "d")
    made.did("d", "ship", SHIP)
    begun = made.starts["d"]
    made.report("p", WorkflowStatus.SAVEPOINT, savepoint="s")
    made.report("p", WorkflowStatus.ROLLBACK_REQUESTED, savepoint="s")
    later: list[int] = []
    for _ in range(4):  # in the epoch that is over; under some nobody ever comes
        later.append(made.announce("p", "d"))
        made.settle(only=lambda partition: partition == made.partition_of("p"))
    assert len(made.requests("d")) == len(later)
    for number, step_id in zip(resumed, ("pay", "book"), strict=False):
        made.start("d", parent="p", announced=later[number], resumes=True)
        made.starts["d"] = begun
        made.did("d", step_id, PAY)
    if asked_again:
        made.add(made.requests("d")[-1])
    ledger = made.broker.read(TOPICS.ledger, made.partition_of("d"))
    told = applied(ledger, reads_at=0).workflow("d")
    assert told is not None
    assert told.header.phase is Phase.TURNED
    expected = whenever_asked(told.header), told.steps
    for reads_at in range(len(ledger)):
        for dies_at in (-1, *range(reads_at % 4, len(ledger), 4)):  # each offset, with every fourth time of reading
            held = applied(ledger, reads_at=reads_at, dies_at=dies_at).workflow("d")
            assert held is not None
            assert (whenever_asked(held.header), held.steps) == expected, (reads_at, dies_at)


def whenever_asked(header: Header) -> Header:
    """A repeated request is heard by what stands in for the child under that announcement, if that is held."""
    assert header.parent_link is not None
    asks = tuple(ask._replace(offset=NOWHERE) for ask in header.parent_link.asks)
    return replace(header, parent_link=header.parent_link._replace(asks=asks), applied_to=NOWHERE)
