"""`workflows undo --last` and id prefixes, judged by the payment service's refunds."""

from __future__ import annotations

import io
import uuid

import pytest
from tests.console import shop as tools
from tests.support.kafka_helpers import eventually

from amends.console.operations.read_topics import read_workflow_status
from amends.kafka.produce.publisher import Publisher
from amends.producers import workflow
from amends.schemas.commands import Phase

pytestmark = [pytest.mark.kafka, pytest.mark.redis, pytest.mark.sampled]
both_backends = pytest.mark.parametrize("api", [False, True])
UNDO = ("workflows", "undo", "--reason", "wrong")


def delete_status(deployment, workflow_id):
    """Leave a workflow only in the ledger, as eviction does."""
    settings = deployment.settings
    eventually(lambda: getattr(read_workflow_status(settings, workflow_id), "phase", None) is Phase.SUCCEEDED)
    with Publisher(settings) as publisher:
        publisher.publish_sync(settings.topics.workflows, key=workflow_id.encode(), value=None)
    assert read_workflow_status(settings, workflow_id) is None


class Keyboard(io.StringIO):
    """Answers yes, after running `meanwhile`."""

    def __init__(self, meanwhile=lambda: None, is_terminal=True):
        super().__init__("y\n")
        self._meanwhile, self.isatty = meanwhile, lambda: is_terminal

    def readline(self, *arguments):
        self._meanwhile()
        return super().readline(*arguments)


@both_backends
def test_a_prefix_undoes_a_workflow_only_after_the_operator_has_seen_its_id(deployment, monkeypatch, api):
    stem = uuid.uuid4().hex[:8]
    twelve, twenty, longer = (deployment.order(f"{stem}-{number}") for number in (12, 20, 200))
    delete_status(deployment, twelve)
    delete_status(deployment, twenty)

    assert deployment.cli(*UNDO, f"{stem}-1", "--yes", api=api)[0] == 3
    monkeypatch.setattr("sys.stdin", Keyboard(is_terminal=False))
    assert deployment.cli(*UNDO, f"{stem}-1", api=api)[0] == 3
    assert deployment.cli(*UNDO, f"{stem}-1", "--dry-run", api=api)[0] == 3
    assert deployment.cli("workflows", "show", f"{stem}-1", api=api)[0] == 3

    monkeypatch.setattr("sys.stdin", Keyboard())
    assert deployment.cli("workflows", "show", f"{stem}-1", "--json", api=api)[0] == 3
    assert twelve in deployment.cli("workflows", "show", f"{stem}-1", api=api)[1]
    assert twelve in deployment.cli("workflows", "retry-now", f"{stem}-1", "--dry-run", api=api)[2]
    code, _, err = deployment.cli(*UNDO, f"{stem}-2", api=api)
    assert (code, f"matches 2 workflows: {longer}, {twenty}." in err) == (2, True)
    assert deployment.cli("audit", "--workflow", twelve, "--json", api=api)[1].strip() == "[]"
    assert deployment.cli(*UNDO, f"{stem}-1", twelve, twenty, api=api)[0] == 0
    eventually(lambda: [deployment.shop.refunds(each) for each in (twelve, twenty, longer)] == [1, 1, 0])


@both_backends
@pytest.mark.exhaustive
def test_last_undoes_the_workflow_that_it_showed_and_goes_no_further_back(deployment, monkeypatch, api):
    agent = uuid.uuid4().hex[:8]
    earlier, parent, child, newer = deployment.order(agent=agent), f"{agent}-parent", f"{agent}-child", f"{agent}-new"
    with workflow(parent, agent=agent, runtime=deployment.runtime), workflow(child, runtime=deployment.runtime):
        tools.charge(deployment.shop.port, child, 25, "EUR", "")
    delete_status(deployment, parent)

    monkeypatch.setattr("sys.stdin", Keyboard(meanwhile=lambda: deployment.order(newer, agent="another")))
    code, _, err = deployment.cli(*UNDO, "--last", api=api)
    assert (code, f"The last workflow is {parent!r}" in err) == (0, True)
    eventually(lambda: deployment.shop.refunds(child) == 1)

    code, _, err = deployment.cli(*UNDO, "--last", "--agent", agent, "--yes", api=api)
    assert (code, f"The last workflow is {parent!r}" in err) == (4, True)
    assert [deployment.shop.refunds(each) for each in (earlier, child, newer)] == [0, 1, 0]
    assert deployment.cli(*UNDO, "--last", "--agent", "nobody", "--yes", api=api)[0] == 3
    assert deployment.cli(*UNDO, "--last", "--agent", "", "--yes", api=api)[0] in (2, 3)  # an unset shell variable
    assert deployment.cli(*UNDO, "--last", earlier, api=api)[0] == deployment.cli(*UNDO, api=api)[0] == 2
