"""The DBOS adapter on SQLite and Kafka, judged by the warehouse's records."""

import pytest
from dbos import DBOSClient
from tests.engines.orders import harness
from tests.engines.orders.harness import Engine, eventually
from tests.engines.orders.promises import Promises
from tests.engines.orders.warehouse import query

from amends.integrations import NotProtected
from amends.integrations.dbos import _hooks, protect

pytestmark = pytest.mark.sampled

WATCHER = """
import asyncio, sys
from dbos import DBOSClient
from amends.integrations.dbos import protect
asyncio.run(protect(name="shop", client=DBOSClient(system_database_url=sys.argv[1])).run())
"""


class Dbos(Engine):
    prefix = "dbos/shop/"

    def __init__(self, amends):
        super().__init__(amends)
        self.url, self.client = f"sqlite:///{amends.folder}/dbos.sqlite", None

    def start_app(self, **variables):
        query("delete from marks where order_id = ?", self.url)
        self.app = self.amends.spawn("dbos_app", "-m", "tests.engines.orders.dbos_app", self.url, **variables)
        eventually(lambda: query("select name from marks where order_id = ?", self.url), [("launched",)])

    def start(self, order, *plan, workflow="follow", **options):
        options = {"workflow_name": workflow, "queue_name": "orders", **options}
        return self.client.enqueue(options, order.id, list(plan)).get_workflow_id()

    def wake(self, order):
        ((name,),) = query("select name from marks where order_id = ? and name like 'workflow %'", order.id)
        self.client.send(name.removeprefix("workflow "), "go")

    def status(self, run):
        return self.client.list_workflows(workflow_ids=[run])[0]

    def cancel(self, run):
        self.client.cancel_workflow(run)

    def failure(self, run):
        return str(self.status(run).error)

    def forget(self, run):
        self.client.delete_workflow(run)


@pytest.fixture(scope="module")
def shared_engine(amends):
    with Dbos(amends) as engine:
        engine.client = DBOSClient(system_database_url=engine.url)
        yield engine
        engine.client.destroy()


class TestDbos(Promises):
    def test_parallel_steps_of_an_async_workflow_are_undone(self, engine, order):
        engine.start(order, "a", "b", "flaky", workflow="in_parallel")
        eventually(lambda: sorted(order.releases()), [("a", 1), ("b", 1), ("flaky", 1)])

    def test_a_workflow_that_times_out_is_rolled_back(self, engine, order):
        run = engine.start(order, "reserve:a", "wait", workflow_timeout=12)
        eventually(order.releases, [("a", 1)])
        assert engine.status(run).status == "CANCELLED"

    def test_a_workflow_that_exceeds_its_recovery_attempts_is_rolled_back(self, engine, order):
        run = engine.start(order, "reserve:a", "reserve:poison", workflow="impatient")

        def restart_until_given_up():
            if not engine.app.alive:
                engine.restart_after_crash()
            return engine.status(run).status

        eventually(restart_until_given_up, "MAX_RECOVERY_ATTEMPTS_EXCEEDED")
        eventually(order.releases, [("a", 1), ("poison", 1)])
        assert len(set(order.keys("poison"))) == 1

    @pytest.mark.parametrize("rest", [["reserve:b"], []], ids=["a step", "nothing"])
    def test_a_workflow_that_is_resumed_after_its_rollback_fails(self, engine, order, rest):
        run = engine.start(order, "reserve:a", "wait", *rest, attributes={"customer": "ada"})
        eventually(order.is_waiting)
        engine.cancel(run)
        eventually(order.releases, [("a", 1)])
        engine.client.resume_workflow(run)
        engine.wake(order)
        eventually(lambda: "was rolled back, so it cannot continue" in engine.failure(run))
        assert order.requests() == ["a"]
        assert engine.status(run).attributes == {"customer": "ada", "amends_rolled_back": run}

    def test_a_workflow_that_is_rewound_after_its_rollback_fails(self, engine, order):
        run = engine.start(order, "reserve:a", "fail once", "reserve:b")
        eventually(order.releases, [("a", 1)])
        engine.client.rewind_workflow(run, start_step=2)
        eventually(lambda: "was rolled back, so it cannot continue" in engine.failure(run))
        assert order.requests() == ["a"]

    def test_a_fork_runs_only_if_it_copies_no_undone_step(self, engine, order):
        run = engine.start(order, "reserve:a", "fail once", "reserve:b")
        eventually(order.releases, [("a", 1)])
        late = engine.client.fork_workflow(run, 2).get_workflow_id()
        eventually(lambda: "Fork from step 1" in engine.failure(late))
        assert order.requests() == ["a"]

        whole = engine.client.fork_workflow(run, 1).get_workflow_id()
        eventually(lambda: engine.phase(whole), "SUCCEEDED")
        assert order.releases() == [("a", 1), ("a", 0), ("b", 0)]

        of_success = engine.client.fork_workflow(whole, 2).get_workflow_id()
        eventually(lambda: engine.phase(of_success), "SUCCEEDED")
        assert order.releases() == [("a", 1), ("a", 0), ("b", 0), ("b", 0)]

    def test_a_workflow_that_is_recovered_after_an_operators_rollback_fails_without_a_further_step(self, engine, order):
        run = engine.start(order, "reserve:a", "wait")
        eventually(order.is_waiting)
        engine.amends.command("workflows", "undo", engine.prefix + run, "--reason", "test", "--yes")
        eventually(lambda: engine.status(run).attributes, {"amends_rolled_back": run})
        engine.app.kill()
        engine.start_app()
        engine.wake(order)
        eventually(lambda: "was rolled back" in engine.failure(run))

    def test_work_that_is_joined_by_its_deduplication_id_goes_on_after_its_first_caller_has_failed(self, engine, order):
        work = ["deduplicated", "reserve:a", "wait", "reserve:b"]
        first = engine.start(order, work, "sleep")
        eventually(order.is_waiting)
        second = engine.start(order, work)
        eventually(lambda: engine.status(second).status, "SUCCESS")
        engine.cancel(first)
        eventually(lambda: engine.phase(first), "COMPENSATED")
        engine.wake(order)
        eventually(order.releases, [("a", 0), ("b", 0)])

    def test_a_watcher_in_another_process_works_while_the_application_is_down(self, engine, order):
        run = engine.start(order, "reserve:a", "wait")
        eventually(order.is_waiting)
        engine.app.kill()
        watcher = engine.amends.spawn("dbos_watcher", "-c", WATCHER, engine.url)
        try:
            engine.cancel(run)
            eventually(order.releases, [("a", 1)])
        finally:
            watcher.kill()

    def test_the_example_in_the_guide(self, engine, order):
        example = harness.HERE / "dbos_example.py"
        assert harness.shown_on_page("dbos") == example.read_text()
        engine.app.kill()
        variables = {"DATABASE_URL": f"sqlite:///{engine.amends.folder}/example.sqlite", "ORDER": order.id}
        engine.app = engine.amends.spawn("dbos_example", str(example), **variables)
        try:
            eventually(order.releases, [("lamp", 1)])
        finally:
            engine.app.kill()


def test_a_release_of_dbos_with_other_internals_is_rejected(monkeypatch):
    monkeypatch.setitem(_hooks._ORIGINALS, "invoke_step", lambda step: None)
    with pytest.raises(NotProtected, match="invoke_step"):
        protect(name="shop")


@pytest.mark.parametrize("name", ["", "a/b", "a,b", None])
def test_a_name_that_could_match_another_applications_workflows_is_rejected(name):
    with pytest.raises(ValueError, match="name must be"):
        protect(name=name)
