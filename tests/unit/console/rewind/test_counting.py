"""A refund counts once against its operator's limit, also after an overlap or the loss of the database."""

import contextlib

import pytest
from tests.support.empty_stores import POSTGRES, empty_database
from tests.support.reports import synchronize

from amends.console.client.ordered_rollback import run_in_order
from amends.console.decisions.model import Action, ActionRequest, BulkFilter, Target
from amends.console.decisions.rollback import OperatorRequest
from amends.console.rewind import control
from amends.console.rewind.labels import is_open
from amends.console.store import Store
from amends.console.store.audit.trail import Trail
from amends.kafka.errors import KafkaFault
from amends.schemas.topics import Topics

LIMITS = {"limit_all_rollbacks": True, "rewind_alone_amounts_max": {"EUR": 100}}


def undo(console, name):
    return console.actions.perform(ActionRequest(Action.UNDO, Target.WORKFLOW, name, "wrong"), "ann")


@pytest.mark.parametrize("has_topic", [True, False])
@pytest.mark.parametrize("kind", ["sqlite", POSTGRES])
def test_a_new_database_keeps_the_count_and_lists_the_unfinished_rewind(bench, tmp_path, monkeypatch, kind, has_topic):
    monkeypatch.setattr(control, "RESTORE_WAIT_S", 0)
    old = bench.console(**LIMITS)
    for name in ("single", "whole", "over"):
        bench.run(name, agent=name)
    for name in "ab":
        bench.run(name)
    undo(old, "single")
    for overlapping in [bench.preview(old.rewinds, agent="whole") for _ in range(2)]:
        bench.rewind(old.rewinds, overlapping)
    half = bench.rewind(old.rewinds, bench.preview(old.rewinds), limit=1)
    bench.run("after the preview")
    topic = []
    synchronize(bench.store, topic, now_ms=bench.pipeline.now_ms)

    with contextlib.closing(Store(empty_database(kind, tmp_path / "new.db"), Topics())) as store:
        bench.replace_store(store)
        new = bench.console(**LIMITS)
        new.rewinds.awaits_audit = True
        over = bench.preview(new.rewinds, agent="over")
        with pytest.raises(KafkaFault, match="still reading"):
            bench.rewind(new.rewinds, over)
        assert "still reading" in undo(new, "over").message

        synchronize(store, topic if has_topic else [], now_ms=bench.pipeline.now_ms)
        trail = Trail(store)
        with trail.changing():
            trail.notes.published_to_ms = int(has_topic)
            trail.notes.problem = "" if has_topic else "no topic"
        if has_topic:
            [lost] = filter(is_open, new.rewinds.recent())
            assert (lost.id, lost.count, lost.begun.amounts) == (half.id, 2, {"EUR": "25"})
            assert not is_open(new.rewinds.stop(lost.id, "ann"))
            bench.rewind(new.rewinds, new.rewinds.preview(lost.selection, "ann"))
        else:
            undo(new, "a")
            bench.pipeline.work(2)
        assert bench.rewind(new.rewinds, over).status == "needs-second"
    assert bench.bank.refunds == dict.fromkeys(["single", "whole", "a", "b"], 1)


@pytest.mark.parametrize("database", ["sqlite", POSTGRES])
def test_overlapping_bulk_rollbacks_count_each_refund_once(bench):
    console = bench.console(**LIMITS)
    for name in "ab":
        bench.run(name, (bench.charge, name), (bench.set, "plan", ord(name)))
    bench.run("next", (bench.charge, "next", 50), agent="other")
    bench.run("over", agent="other")
    both = [console.actions.preview(Action.UNDO, BulkFilter(agent="bad"), "ann") for _ in range(2)]
    for each in both:
        console.actions.run(each.id, "ann", "wrong")
    bench.settle(console.rewinds)
    assert sum(int(each.undone.amounts.get("EUR", 0)) for each in console.rewinds.recent()) == 50
    requests = [ActionRequest(Action.UNDO, Target.WORKFLOW, name, "wrong") for name in "ab"]
    ran = run_in_order(console, both[1], requests, OperatorRequest("ann", "wrong"))
    assert [each.ok for each in ran.results] == [True, True]
    undo(console, "next")
    undo(console, "over")
    bench.pipeline.work(2)
    assert bench.bank.refunds == {"a": 1, "b": 1, "next": 1}


def test_a_trial_includes_a_tool_that_only_an_old_workflow_called(bench, service):
    bench.run("old", (bench.set, "plan", 1))
    for name in "abc":
        bench.run(name)
    bench.rewind(service, bench.preview(service), limit=2)
    assert (bench.records, bench.bank.refunds) == ({"plan": 0}, {"c": 1})
