"""Temporal's server with a worker in the test's process, and a `Sandbox` in place of Kafka."""

import asyncio
import contextlib
import json
import uuid
from contextlib import asynccontextmanager
from datetime import timedelta
from http.server import BaseHTTPRequestHandler, ThreadingHTTPServer
from pathlib import Path

import httpx
import pytest
from temporalio import activity, workflow
from temporalio.client import Client, WorkflowFailureError
from temporalio.common import RetryPolicy
from temporalio.exceptions import ActivityError, ApplicationError
from temporalio.worker import Replayer, UnsandboxedWorkflowRunner, Worker
from tests.engines.orders import temporal_example as example
from tests.engines.orders.harness import DEADLINE_S, ROOT
from tests.support.http_server import served

from amends.integrations import intercept
from amends.integrations.temporal import AmendsPlugin
from amends.producers import ProducerSettings
from amends.testing import Sandbox
from amends.tools import KEY, Present, compensable, contract
from amends.tools.errors import ContractError

pytestmark = pytest.mark.sampled

HELD = {}


@activity.defn
@compensable("temporal.hold")
async def hold(item: str, key: str = KEY) -> str:
    HELD[key] = item
    if activity.info().attempt == 1:
        raise TimeoutError
    return key


@hold.undo(arguments={"held": "output"})
def drop(held: str) -> None:
    del HELD[held]


@workflow.defn
class Calls:
    @workflow.run
    async def run(self, name: str, argument: str, local: bool = False) -> None:
        execute = workflow.execute_local_activity if local else workflow.execute_activity
        retries = RetryPolicy(initial_interval=timedelta(milliseconds=50))
        for _ in range(2):
            await execute(name, argument, start_to_close_timeout=timedelta(seconds=60), retry_policy=retries)
        raise ApplicationError("it fails")


@workflow.defn
class Completes:
    @workflow.run
    async def run(self, name: str, argument: str) -> None:
        with contextlib.suppress(ActivityError):
            once = RetryPolicy(maximum_attempts=1)
            await workflow.execute_activity(
                name, argument, start_to_close_timeout=timedelta(seconds=60), retry_policy=once
            )


@pytest.fixture
async def client(temporal_server, tmp_path, monkeypatch):
    HELD.clear()
    monkeypatch.chdir(tmp_path)  # for the example's reservations
    return await Client.connect(temporal_server.address)


def build_worker(client, activities, *plugins):
    return Worker(
        client,
        task_queue=uuid.uuid4().hex,
        workflows=[Calls, Completes],
        activities=activities,
        workflow_runner=UnsandboxedWorkflowRunner(),
        plugins=plugins,
    )


@asynccontextmanager
async def started(worker, name, *arguments):
    async with worker:
        yield await worker.client.start_workflow(
            name, args=arguments, id=uuid.uuid4().hex, task_queue=worker.task_queue
        )


async def failed(handle):
    with pytest.raises(WorkflowFailureError) as raised:
        await handle.result()
    return raised.value.cause.message


async def until(look):
    async with asyncio.timeout(DEADLINE_S):
        while not look():  # noqa: ASYNC110 - nothing announces these changes
            await asyncio.sleep(0.05)


def list_seats():
    return list(Path().glob("*.seat"))


def phases(box):
    return [box.phase(id) for id in box.workflows()]


def test_the_guide_shows_the_example():
    assert Path(example.__file__).read_text() in (ROOT / "docs/guide/durable-engines.md").read_text()


async def test_the_example_is_rolled_back(client):
    with Sandbox() as box:
        async with started(example.build_worker(client), "Trip", "LH 400") as handle:
            assert await failed(handle) == "no hotel"
            await until(lambda: phases(box) == ["COMPENSATED"])
        assert box.undone(box.workflows()[0]) == ["reserve_seat"]
    assert list_seats() == []


async def test_a_decorated_activity_waits_for_the_ledger_and_is_undone(client):
    with Sandbox() as box:
        worker = build_worker(client, [hold], AmendsPlugin(watch=False))
        box.runtime.down.set()
        async with started(worker, "Calls", "hold", "cup") as handle:
            attempts = []
            while max(attempts, default=0) < 3:
                await asyncio.sleep(0.05)
                attempts = [each.attempt for each in (await handle.describe()).raw_description.pending_activities]
            assert HELD == {}
            box.runtime.down.clear()
            assert await failed(handle) == "it fails"
        assert list(HELD.values()) == ["cup", "cup"]
        async with build_worker(client, [hold], AmendsPlugin()):
            await until(lambda: phases(box) == ["COMPENSATED"])
    assert HELD == {}


@pytest.mark.parametrize("own_key", ["none", "new in each attempt", "shared by the activities"])
async def test_intercepted_requests_join_the_workflow(client, own_key):
    keys, is_shared = [], own_key.startswith("shared")

    class Shop(BaseHTTPRequestHandler):
        def do_POST(self):
            keys.append(self.headers["Idempotency-Key"])
            HELD[keys[-1]] = "order"
            body = json.dumps({"id": keys[-1]}).encode()
            self.send_response(503 if len(keys) == 1 else 200)
            self.send_header("Content-Type", "application/json")
            self.send_header("Content-Length", str(len(body)))
            self.end_headers()
            self.wfile.write(body)

        def log_message(self, *_): ...

    @activity.defn
    async def buy(url: str) -> None:
        async with httpx.AsyncClient(trust_env=False) as http:
            headers = {} if own_key == "none" else {"Idempotency-Key": "one" if is_shared else uuid.uuid4().hex}
            (await http.post(url, headers=headers)).raise_for_status()

    server = ThreadingHTTPServer(("127.0.0.1", 0), Shop)
    url = f"http://127.0.0.1:{server.server_port}/orders"
    request = {"method": "POST", "url": url, "key_header": "Idempotency-Key"}
    ordering = contract("shop.order", effect="compensable", request=request)
    ordering.undo(arguments={"held": "output.id"})(drop)
    with server, served(server), Sandbox(contracts=[ordering]) as box, intercept(contracts=[ordering]):
        async with started(build_worker(client, [buy], AmendsPlugin()), "Calls", "buy", url):
            await until(lambda: phases(box) == ["COMPENSATED"])
    assert keys[0] == keys[1]
    assert (len(keys), len(set(keys))) == ((2, 1) if is_shared else (3, 2))
    assert HELD == {}


@pytest.mark.parametrize("is_handled", [True, False])
async def test_the_effect_of_a_failed_request_stays_only_if_the_activity_handled_the_error(client, is_handled):
    class Shop(BaseHTTPRequestHandler):
        def do_POST(self):
            HELD["row"] = "order"  # the connection closes without a response

    @activity.defn
    async def store(url: str) -> None:
        async with httpx.AsyncClient(trust_env=False) as http:
            with contextlib.suppress(*[httpx.TransportError] * is_handled):
                await http.post(url)

    server = ThreadingHTTPServer(("127.0.0.1", 0), Shop)
    url = f"http://127.0.0.1:{server.server_port}/rows"
    storing = contract("shop.store", effect="compensable", request={"method": "POST", "url": url})
    storing.undo(arguments={"held": "output.id"})(drop)
    storing.probe(settles_in="1ms")(lambda: Present({"id": "row"}))
    with server, served(server), Sandbox(contracts=[storing]) as box, intercept(contracts=[storing]):
        async with started(build_worker(client, [store], AmendsPlugin()), "Completes", "store", url) as handle:
            await handle.result()
            await until(lambda: phases(box) != ["RUNNING"])
        box.advance("10m")
        assert phases(box) == ["SUCCEEDED"]
        assert (list(HELD), len(box.incidents())) == ((["row"], 1) if is_handled else ([], 0))


@pytest.mark.parametrize(("mode", "expected"), [("observe", ["CLOSED_WITH_LOSS"]), ("off", [])])
async def test_observe_and_off_mode_undo_nothing(client, mode, expected):
    with Sandbox(settings=ProducerSettings(mode=mode)) as box:
        worker = build_worker(client, [example.reserve_seat], AmendsPlugin(contracts=[example.seat]))
        async with started(worker, "Calls", "reserve_seat", "LH 400") as handle:
            assert await failed(handle) == "it fails"
            await until(lambda: phases(box) == expected)
    assert len(list_seats()) == 2


async def test_a_history_from_a_worker_with_the_plugin_replays_without_it(client):
    with Sandbox():
        async with started(build_worker(client, [hold], AmendsPlugin()), "Calls", "hold", "cup", True) as handle:
            assert await failed(handle) == "it fails"
    replayer = Replayer(workflows=[Calls], workflow_runner=UnsandboxedWorkflowRunner())
    await replayer.replay_workflow(await handle.fetch_history())


async def test_a_worker_that_is_set_up_wrongly_is_refused(client):
    wrong = contract("reserve_seat", effect="compensable", key_argument="request")
    with pytest.raises(ContractError, match="did you mean 'request_id'"):
        build_worker(client, [example.reserve_seat], AmendsPlugin(contracts=[wrong]))
    with pytest.raises(ValueError, match="two AmendsPlugins"):
        build_worker(client, [hold], AmendsPlugin(), AmendsPlugin())
