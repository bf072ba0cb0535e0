"""The Restate adapter on a real Restate server and Kafka, judged by the warehouse's records."""

from datetime import timedelta
from http.server import BaseHTTPRequestHandler, HTTPServer

import pytest
import restate
from tests.engines.orders import harness
from tests.engines.orders.harness import Engine, eventually
from tests.engines.orders.promises import Promises
from tests.engines.orders.warehouse import query
from tests.engines.servers import request_json
from tests.support.http_server import served

from amends.integrations import NotProtected
from amends.integrations.restate import protect
from amends.integrations.restate._admin import Admin
from amends.local.supervision.child_process import can_be_bound, free_port

pytestmark = pytest.mark.sampled


class Restate(Engine):
    prefix = "restate/shop/"

    def __init__(self, amends, server):
        super().__init__(amends)
        self.server, self.port = server, free_port()

    def start_app(self, **variables):
        arguments = ("-m", "tests.engines.orders.restate_app", str(self.port), self.server.admin_url)
        self.app = self.amends.spawn("restate_app", *arguments, **variables)
        eventually(lambda: can_be_bound(self.port), False)

    def register(self, port):
        request_json("POST", f"{self.server.admin_url}/deployments", {"uri": f"http://127.0.0.1:{port}"})

    def send(self, target, body, headers=None):
        return request_json("POST", f"{self.server.ingress_url}/{target}/send", body, headers)["invocationId"]

    def start(self, order, *plan, target="Orders/follow", headers=None):
        return self.send(target, {"order": order.id, "plan": plan}, headers)

    def wake(self, order):
        ((awakeable,),) = query("select name from marks where order_id = ? and name like 'sign_%'", order.id)
        request_json("POST", f"{self.server.ingress_url}/restate/awakeables/{awakeable}/resolve", "go")

    def manage(self, run, operation):
        return request_json("PATCH", f"{self.server.admin_url}/invocations/{run}/{operation}")

    def read(self, run, column):
        rows = self.server.query(f"SELECT {column} FROM sys_invocation WHERE id = '{run}'")
        return rows[0].get(column, "") if rows else ""

    def cancel(self, run):
        self.manage(run, "cancel")

    def failure(self, run):
        return self.read(run, "completion_failure")

    def forget(self, run):
        self.manage(run, "kill")
        eventually(lambda: self.read(run, "status"), "completed")
        self.manage(run, "purge")
        eventually(lambda: self.read(run, "status"), "")


@pytest.fixture(scope="module")
def shared_engine(amends, restate_server):
    with Restate(amends, restate_server) as engine:
        engine.register(engine.port)
        yield engine


class TestRestate(Promises):
    def test_a_workflow_service_is_rolled_back(self, engine, order):
        engine.start(order, "reserve:a", "fail", target=f"Checkout/{order.id}/run")
        eventually(order.releases, [("a", 1)])

    def test_a_suspended_invocation_that_is_killed_during_an_outage_is_rolled_back(self, engine, order):
        run = engine.start(order, "reserve:a", "wait")
        eventually(order.is_waiting)
        eventually(lambda: engine.read(run, "status"), "suspended")
        engine.app.kill()
        engine.manage(run, "kill")
        engine.start_app()
        eventually(order.releases, [("a", 1)])

    def test_an_invocation_that_runs_out_of_attempts_is_rolled_back(self, engine, order):
        engine.start(order, "reserve:a", "bug", target="Orders/impatient")
        eventually(order.releases, [("a", 1)])
        assert order.requests() == ["a"]

    def test_a_pause_and_a_restart_of_the_server_roll_nothing_back(self, engine, order):
        run = engine.start(order, "reserve:a", "bug")
        eventually(order.requests, ["a"])
        engine.manage(run, "pause")
        eventually(lambda: engine.read(run, "status"), "paused")
        engine.server.kill()
        engine.server.start()
        later = engine.start(order, "reserve:b", "fail")
        eventually(lambda: engine.phase(later), "COMPENSATED")
        assert (engine.phase(run), order.releases()) == ("RUNNING", [("a", 0), ("b", 1)])

    def test_the_clock_of_restate_is_not_a_step(self, engine, order):
        kept = engine.start(order, "time", "try:mute", "reserve:a")
        eventually(lambda: engine.phase(kept), "SUCCEEDED")
        execution = Admin(engine.server.admin_url, None).find_execution(engine.prefix + kept)
        assert execution.received == {"0": True, "1": True, "2": False, "3": True}
        failed = engine.start(order, "time", "reserve:b", "fail")
        eventually(lambda: engine.phase(failed), "COMPENSATED")
        assert order.releases() == [("mute", 1), ("a", 0), ("b", 1)]

    def test_a_restart_from_the_beginning_is_a_new_workflow(self, engine, order):
        run = engine.start(order, "reserve:a", "fail once")
        eventually(lambda: engine.read(run, "status"), "completed")
        again = engine.manage(run, "restart-as-new")["new_invocation_id"]
        eventually(order.requests, ["a", "a"])
        assert order.releases()[0] == ("a", 1)  # the restart waited for the undo
        eventually(lambda: engine.phase(again), "SUCCEEDED")
        assert order.releases() == [("a", 1), ("a", 0)]

    @pytest.mark.parametrize("rest", [["reserve:b"], [["reserve:b"]], []], ids=["an action", "a call", "nothing"])
    def test_a_restart_with_undone_steps_fails(self, engine, order, rest):
        run = engine.start(order, "reserve:a", "fail once", *rest)
        eventually(order.releases, [("a", 1)])
        [row] = engine.server.query(f"SELECT index FROM sys_journal WHERE id = '{run}' AND name = 'reserve'")
        again = engine.manage(run, f"restart-as-new?from={row['index']}")["new_invocation_id"]
        eventually(lambda: "from the beginning" in engine.failure(again))
        assert order.requests() == ["a"]

    def test_an_invocation_that_is_resumed_after_its_rollback_fails_without_a_further_action(self, engine, order):
        run = engine.start(order, "reserve:a", "wait")
        eventually(order.is_waiting)
        eventually(lambda: engine.read(run, "status"), "suspended")
        engine.amends.command("workflows", "undo", engine.prefix + run, "--reason", "test", "--yes")
        eventually(order.releases, [("a", 1)])
        engine.wake(order)
        eventually(lambda: "rolled back" in engine.failure(run))

    @pytest.mark.parametrize("kind", ["public", "keyed"])
    def test_an_operator_decides_on_work_that_clients_can_join_by_its_key(self, engine, order, kind):
        run = engine.start(order, "reserve:a", [kind, "reserve:b"], "fail")
        eventually(order.releases, [("a", 1), ("b", 0)])
        [child] = engine.server.query(f"SELECT id FROM sys_invocation_status WHERE invoked_by_id = '{run}'")
        assert engine.incidents(child["id"]) == ["shared_work"]

    def test_a_child_without_a_key_stays_if_an_invocation_that_attached_to_it_has_succeeded(self, engine, order):
        first = engine.start(order, ["reserve:a"], "wait", "fail")
        eventually(order.is_waiting)
        [child] = engine.server.query(f"SELECT id FROM sys_invocation_status WHERE invoked_by_id = '{first}'")
        second = engine.start(order, f"attach:{child['id']}")
        eventually(lambda: engine.read(second, "completion_result"), "success")
        engine.wake(order)
        eventually(lambda: engine.phase(first), "COMPENSATED")
        assert order.releases() == [("a", 0)]

    def test_a_client_cannot_name_a_parent(self, engine, order):
        other = engine.start(order, "reserve:a", "wait", "fail")
        eventually(order.is_waiting)
        run = engine.start(order, "reserve:b", headers={"amends-callers": engine.prefix + other})
        eventually(lambda: engine.phase(run), "SUCCEEDED")
        engine.wake(order)
        eventually(lambda: engine.phase(other), "COMPENSATED")
        assert order.releases() == [("a", 1), ("b", 0)]

    def test_the_example_in_the_guide(self, engine, order):
        example, port = harness.HERE / "restate_example.py", free_port()
        assert harness.shown_on_page("restate") == example.read_text()
        variables = {"PORT": str(port), "RESTATE_ADMIN_URL": engine.server.admin_url}
        engine.app.kill()
        engine.app = engine.amends.spawn("restate_example", str(example), **variables)
        try:
            eventually(lambda: can_be_bound(port), False)
            engine.register(port)
            engine.send("Shop/place_order", order.id)
            eventually(order.releases, [("lamp", 1)])
        finally:
            engine.app.kill()


@pytest.mark.parametrize("url", ["localhost:9070", "ftp://127.0.0.1", "http://user:secret@127.0.0.1:9070", None])
def test_a_bad_admin_url_is_rejected_without_being_shown(url):
    with pytest.raises(ValueError, match="admin_url must be") as raised:
        protect([restate.Service("A")], name="shop", admin_url=url)
    assert "secret" not in str(raised.value)


def test_a_handler_that_is_not_replayed_is_rejected():
    service = restate.Service("A")

    @service.handler(explicit_recovery=True)
    async def handle(ctx): ...

    with pytest.raises(NotProtected, match="explicit_recovery"):
        protect([service], name="shop", admin_url="http://127.0.0.1:9070")


def test_a_service_cannot_be_protected_twice():
    service = restate.Service("A")
    protect([service], name="shop", admin_url="http://127.0.0.1:9070")
    with pytest.raises(ValueError, match="already protected"):
        protect([service], name="shop", admin_url="http://127.0.0.1:9070")


def test_a_service_without_retention_is_reported(caplog):
    service = restate.Service("A", journal_retention=timedelta(0))

    @service.handler()
    async def handle(ctx): ...

    protect([service], name="shop", admin_url="http://127.0.0.1:9070")
    assert "A/handle has no journal retention" in caplog.text


def test_the_admin_api_gets_the_credentials_and_only_well_formed_ids():
    seen = []

    class Handler(BaseHTTPRequestHandler):
        def do_POST(self):
            self.rfile.read(int(self.headers["content-length"]))
            seen.append(self.headers["authorization"])
            self.send_response(200)
            self.end_headers()
            self.wfile.write(b'{"rows": []}')

    with HTTPServer(("127.0.0.1", 0), Handler) as server, served(server):
        admin = Admin(f"http://127.0.0.1:{server.server_port}", {"Authorization": "Bearer token"})
        assert admin.find_execution("restate/shop/inv_1' OR '1' = '1") is None
        assert admin.find_execution("restate/shop/inv_1") is None
    assert seen == ["Bearer token"]
