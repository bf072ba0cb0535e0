"""Where the processor sends a status record, and when the copy for `amends.workflows` may wait."""

import pytest
from tests.support.partition_ledger import Ledger, contract_of

from amends.processors.aggregate.status_shards import SUBSCRIBED_MAX
from amends.processors.engines.in_memory.engine import MemoryBroker, MemoryEngine
from amends.processors.model.config import PartitionConfig
from amends.processors.model.messages import OutputRecord
from amends.processors.output.held_records import HOLD_MS, QUIET_RECORDS_MAX, HeldRecords
from amends.processors.state_machine.partition import Partition
from amends.schemas.attributes.calls import FENCE, RESOLVE
from amends.schemas.attributes.workflows import STATUS_SHARD
from amends.schemas.commands import Phase, StatusRecord
from amends.schemas.facts import Party, WorkflowEvent, WorkflowStatus
from amends.schemas.rules.status_shards import GUEST
from amends.schemas.serialization.codec import decode, encode

CONFIG = PartitionConfig(status_shards=8, grace_ms=300_000)
TOPICS = CONFIG.topics


def started(shard, scope="first", workflow_id="w"):
    attributes = {"on_existing": "refuse" if scope == "duplicate" else "resume"}
    attributes |= {} if shard is None else {STATUS_SHARD: str(shard)}
    return WorkflowEvent(workflow_id, 0, WorkflowStatus.STARTED, agent_id="a", instance=scope, attributes=attributes)


def query(shard):
    attributes = {RESOLVE: ""} | ({} if shard is None else {STATUS_SHARD: str(shard)})
    return WorkflowEvent("w", -1, WorkflowStatus.HEARTBEAT, attributes=attributes)


def request():
    return WorkflowEvent("w", 0, WorkflowStatus.ROLLBACK_REQUESTED, writer=Party.PERSON, by="carol")


def routes(ledger):
    """Return and forget where status records went: a shard, "guest N", "now" or "later"."""
    found = []
    for record in ledger.raw:
        if record.topic == TOPICS.status:
            found.append(f"guest {record.partition}" if GUEST in dict(record.headers) else record.partition)
        elif record.topic == TOPICS.workflows and record.value is not None:
            found.append("later" if record.may_wait else "now")
    ledger.raw.clear()
    return found


def begun(shard=5):
    ledger = Ledger(CONFIG)
    ledger.append(started(shard))
    ledger.raw.clear()
    return ledger


def test_a_status_goes_to_the_shard_of_its_agent_and_later_to_the_shared_topic():
    ledger = Ledger(CONFIG)
    ledger.append(started(5))
    assert len({record.value for record in ledger.raw}) == 1
    assert routes(ledger) == [5, "later"]
    assert ledger.of(StatusRecord)[-1].resumptions == ()


@pytest.mark.parametrize("shard", [None, "", "-1", "8", "x", "²", "9" * 5_000], ids=lambda shard: str(shard)[:4])
def test_without_a_valid_shard_the_status_is_published_at_once(shard):
    ledger = Ledger(CONFIG)
    ledger.append(started(shard))
    assert routes(ledger) == ["now"]


def test_a_processor_without_the_topic_publishes_at_once():
    ledger = Ledger(PartitionConfig())
    ledger.append(started(0))
    assert routes(ledger) == ["now"]


def test_an_older_agent_that_resumes_gets_every_status_at_once_and_so_does_the_first_agent():
    ledger = begun()
    ledger.append(started(None, "older"))
    assert routes(ledger) == [5, "now"]
    ledger.crash()
    ledger.append(request())
    assert routes(ledger) == [5, "now"]


def test_both_agents_of_a_resumed_workflow_learn_of_a_rollback_after_a_failover():
    ledger = begun()
    ledger.append(started(2, "second"))
    assert routes(ledger) == [5, 2, "now"]
    assert [each.agent_id for each in ledger.of(StatusRecord)[-1].resumptions] == ["a"]
    ledger.crash()
    ledger.append(request())
    assert routes(ledger) == [5, 2, "now"]


def test_a_displaced_shard_is_notified_once():
    ledger = begun()
    for shard in range(SUBSCRIBED_MAX):
        ledger.raw.clear()
        ledger.append(started(shard, f"scope-{shard}"))
    assert routes(ledger) == [0, 1, 2, 3, "guest 5", "now"]
    ledger.append(request())
    assert routes(ledger) == [0, 1, 2, 3, "now"]


def test_a_duplicate_id_is_answered_on_its_own_shard():
    ledger = begun()
    ledger.crash()
    ledger.raw.clear()
    ledger.append(started(2, "duplicate"))
    assert routes(ledger) == [5, "guest 2", "now"]


def test_a_query_is_answered_until_the_rollback_is_over_and_displaces_no_shard():
    ledger = begun()
    ledger.did("pay", contract_of("pay"))
    ledger.append(request())
    ledger.raw.clear()
    ledger.append(query(2))
    ledger.undone("pay")
    assert routes(ledger) == [5, "guest 2", "now"] * 2
    ledger.append(query(None))
    assert routes(ledger) == [5, "now"]


def test_a_strict_fence_is_published_at_once():
    ledger = begun()
    ledger.started("pay", contract_of("pay"), attributes={FENCE: "strict"})
    assert routes(ledger) == [5, "now"]


def test_a_replayed_workflow_keeps_its_shard():
    ledger = begun()
    ledger.report(WorkflowStatus.SUCCEEDED)
    ledger.now_ms += 2 * CONFIG.grace_ms
    ledger.append(started(None, workflow_id="other"))
    assert ledger.partition.workflow("w") is None
    ledger.raw.clear()
    ledger.append(WorkflowEvent("w", 0, WorkflowStatus.ROLLBACK_REQUESTED, writer=Party.PERSON, workflow_offset=0))
    assert 5 in routes(ledger)


def record(key, value, may_wait=True):
    return OutputRecord("t", key, value, 0, may_wait=may_wait)


QUIET = [record(b"%d" % number, b"") for number in range(QUIET_RECORDS_MAX)]


def test_records_are_held_only_while_many_are_written():
    held = HeldRecords()
    for period in range(3):
        assert held.sift(QUIET, period * HOLD_MS) == QUIET
    assert held.sift([record(b"a", b"1")], 2 * HOLD_MS) == []
    assert held.sift([record(b"a", b"2")], 3 * HOLD_MS) == []
    assert held.sift([record(b"a", b"3")], 4 * HOLD_MS) == [record(b"a", b"2"), record(b"a", b"3")]


def test_held_records_are_coalesced_and_never_overtaken():
    held = HeldRecords()
    held.sift(QUIET, 1_000)
    assert held.sift([record(b"a", b"1"), record(b"b", b"1"), record(b"a", b"2")], 1_000) == []
    tombstone = record(b"b", None, may_wait=False)
    assert held.sift([tombstone], 1_100) == [record(b"b", b"1"), tombstone]
    assert [held.is_due(at_ms) for at_ms in (999, 1_000, 999 + HOLD_MS, 1_000 + HOLD_MS)] == [True, False, False, True]
    assert held.take() == [record(b"a", b"2")]
    assert not held.is_due(9_000)


class Cluster:
    def __init__(self):
        self.now_ms = 1_000_000
        self.broker = MemoryBroker(8, lambda: self.now_ms)

    def owner(self):
        engine = MemoryEngine(self.broker, TOPICS, lambda number: Partition(number, CONFIG), lambda: self.now_ms)
        engine.take(0)
        return engine

    def apply(self, engine, event):
        self.broker.append(TOPICS.ledger, key=event.workflow_id.encode(), value=encode(event), partition=0)
        engine.apply_next(0)
        self.send(engine)

    def send(self, engine):
        while engine.send_next(0):
            pass

    def phases(self, topic, partition=0):
        return [decode(each.value).phase for each in self.broker.read(topic, partition) if each.key == b"w"]

    def busy_owner(self):
        engine = self.owner()
        for number in range(QUIET_RECORDS_MAX):
            self.apply(engine, started(1, workflow_id=f"other-{number}"))
        return engine


def test_a_quiet_partition_stores_every_status_at_once():
    cluster = Cluster()
    engine = cluster.owner()
    cluster.apply(engine, started(5))
    cluster.apply(engine, WorkflowEvent("w", 0, WorkflowStatus.SUCCEEDED))
    assert cluster.phases(TOPICS.workflows) == [Phase.RUNNING, Phase.SUCCEEDED]


def test_a_busy_partition_stores_only_the_latest_status_of_a_short_workflow():
    cluster = Cluster()
    engine = cluster.busy_owner()
    cluster.apply(engine, started(5))
    cluster.apply(engine, WorkflowEvent("w", 0, WorkflowStatus.SUCCEEDED))
    assert cluster.phases(TOPICS.status, 5) == [Phase.RUNNING, Phase.SUCCEEDED]
    assert cluster.phases(TOPICS.workflows) == []
    cluster.now_ms += HOLD_MS
    cluster.send(engine)
    assert cluster.phases(TOPICS.workflows) == [Phase.SUCCEEDED]


def test_no_checkpoint_covers_an_event_whose_status_is_still_held():
    cluster = Cluster()
    engine = cluster.busy_owner()
    cluster.apply(engine, started(5))
    assert not engine.checkpoint(0)
    engine.crash()
    cluster.owner().settle()
    assert cluster.phases(TOPICS.workflows) == [Phase.RUNNING]
