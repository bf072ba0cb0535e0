"""A block refuses an agent's new workflows before any effect, and changes nothing else."""

from contextlib import suppress

import pytest
from tests.support.action_bench import ActionBench
from tests.support.pipeline import memory_pipeline

from amends.console.decisions.model import Action, ActionRequest, Outcome, Target
from amends.integrations.propagation.receiving import Service
from amends.producers import workflow
from amends.tools import WorkflowTurned, compensable
from amends.tools.errors import LedgerUnavailable


class Shop:
    def __init__(self, pipeline):
        self.pipeline = pipeline
        self.actions = ActionBench(pipeline).service()
        self.sent = []

        @compensable("shop.send")
        def send(name: str):
            self.sent.append(name)

        send.undo()(lambda: self.sent.append("undone"))
        self.send = send

    def decide(self, action, name, **more):
        return self.actions.perform(ActionRequest(action, Target.AGENT, name, "a bad prompt", **more), "ann")

    def run(self, name, agent="bot", **options):
        with workflow(name, agent=agent, **options):
            self.send(name)


@pytest.fixture
def shop(monkeypatch):
    for pipeline in memory_pipeline(monkeypatch):
        yield Shop(pipeline)


@pytest.mark.parametrize("on_existing", ["refuse", "resume"])
def test_the_error_names_the_block_until_it_is_lifted(shop, on_existing):
    shop.decide(Action.BLOCK, "bot")
    with pytest.raises(WorkflowTurned, match="agent bot is blocked by ann: a bad prompt"):
        shop.run("w", on_existing=on_existing)
    assert shop.pipeline.partition.workflow("w").header.phase == "COMPENSATED"
    shop.decide(Action.UNBLOCK, "bot")
    with pytest.raises(WorkflowTurned, match="on_existing='retry'"):
        shop.run("w", on_existing=on_existing)
    shop.run("next")
    assert shop.sent == ["next"]


@pytest.mark.parametrize(
    ("block", "sent"),
    [
        ("bot", []),
        ("bot, release 2", ["1a", "1b"]),
        ("bot, tenant a", ["1b", "2b"]),
        ("bot, release 2, tenant a", ["1a", "1b", "2b"]),
        ("another", ["1a", "1b", "2a", "2b"]),
    ],
)
def test_only_matching_workflows_are_refused(shop, block, sent):
    shop.decide(Action.BLOCK, block)
    for release, tenant in ("1a", "1b", "2a", "2b"):
        with suppress(WorkflowTurned):
            shop.run(release + tenant, release=release, tenant=tenant)
    assert shop.sent == sent


def test_a_running_workflow_goes_on_but_its_new_child_is_refused(shop):
    with workflow("w", agent="bot"):
        shop.decide(Action.BLOCK, "bot")
        shop.send("w")
        with pytest.raises(WorkflowTurned, match="is blocked"):
            shop.run("child")
    assert (shop.sent, shop.pipeline.partition.workflow("w").header.phase) == (["w"], "SUCCEEDED")


def test_a_stale_form_does_not_lift_a_newer_block(shop):
    for action in (Action.BLOCK, Action.UNBLOCK, Action.BLOCK):
        assert shop.decide(action, "bot").ok
    assert shop.decide(Action.UNBLOCK, "bot", version=1).outcome is Outcome.CONFLICT
    with pytest.raises(WorkflowTurned):
        shop.run("w")


def test_an_unknown_agent_is_blocked_only_if_its_name_is_confirmed(shop):
    shop.run("w")
    refused = shop.decide(Action.BLOCK, "Bot")
    assert (refused.outcome, "Did you mean 'bot'?" in refused.message) == (Outcome.REFUSED, True)
    assert shop.decide(Action.BLOCK, "bot, tenant a").ok
    assert shop.decide(Action.BLOCK, "next-bot", accept_risk=True).ok
    with pytest.raises(WorkflowTurned):
        shop.run("x", agent="next-bot")


def test_a_blocked_service_refuses_a_job_once_and_runs_its_later_delivery(shop):
    service = Service("x" * 40, is_root=True, options={"agent": "bot"})
    shop.decide(Action.BLOCK, "bot")
    with pytest.raises(LedgerUnavailable, match="is blocked by ann"):
        service.receive("job", None, {}).open()
    assert len(shop.pipeline.partition.workflow_ids()) == 1
    shop.decide(Action.UNBLOCK, "bot")
    delivery = service.receive("job", None, {})
    delivery.open()
    with delivery.active():
        shop.send("job")
    delivery.close(None)
    assert shop.sent == ["job"]
