"""The Node example on real Kafka, with a real processor and compensator. Its shop counts the requests."""

import json
import shutil
import signal
import subprocess
import uuid
from contextlib import ExitStack, contextmanager
from pathlib import Path
from urllib.request import ProxyHandler, build_opener

import pytest
from tests.architecture.source_roots import ROOT
from tests.services.npm_packages import install
from tests.support.kafka_helpers import eventually, settings_of

from amends.kafka.admin.topics import check_topics, create_topics
from amends.kafka.consume.base import HEAD
from amends.kafka.consume.partition_reader import PartitionReader
from amends.local.supervision.components import AMENDS, ManagedProcesses, environment
from amends.schemas.commands import Phase
from amends.schemas.facts import StepEvent
from amends.schemas.keys import forward_key, partition_for, step_id
from amends.schemas.serialization.codec import decode, encode
from amends.schemas.serialization.registry_framing import frame

pytestmark = pytest.mark.sampled

EXAMPLE = Path("examples/node_producer")
DEADLINE_S = 180
PRELUDE = """
import { once } from "node:events";
import { withLedger } from "./ledger.js";
import * as handlers from "./step_functions.js";
import { placeOrder } from "./tools.js";
import { runWorkflow } from "./workflow.js";
const given = JSON.parse(process.argv[1]);
const run = (body, options) => withLedger((ledger) => runWorkflow(ledger, given, body, options));
const order = (workflow, item, more) => workflow.call(placeOrder, item, { customer: workflow.run.id, item, ...more });
const proceed = async () => { console.log("waiting"); await once(process.stdin.resume(), "end"); };
"""
KEPT, CANCELLED = ("placed", 1, 0), ("cancelled", 1, 1)


class Deployment:
    def __init__(self, cluster, parts, folder, shop_url):
        self.cluster, self.parts, self.shop_url = cluster, parts, shop_url
        variables = {"SHOP_URL": shop_url, "NODE_NO_WARNINGS": "1"}  # Node warns of a timer in KafkaJS
        self.options = {"cwd": folder, "env": parts.environment | variables, "encoding": "utf-8"}

    def execute(self, *command):
        return subprocess.run(command, capture_output=True, timeout=DEADLINE_S, **self.options)

    def main(self, ending, id):
        return self.execute("node", "main.js", ending, id)

    def script(self, code, given):
        return self.execute(*script_command(code, given))

    @contextmanager
    def paused_script(self, code, given):
        """Run a script up to its `proceed()`. It continues when `communicate` is called."""
        pipes = dict.fromkeys(("stdin", "stdout", "stderr"), subprocess.PIPE)
        with subprocess.Popen(script_command(code, given), **pipes, **self.options) as process:
            try:
                assert "waiting\n" in iter(process.stdout.readline, ""), process.stderr.read()
                yield process
            finally:
                process.kill()

    def invoke(self, handler, **event):
        """Run a Lambda handler in a process of its own."""
        return self.script(f"console.log(JSON.stringify(await handlers.{handler}(given) ?? null))", event)

    def amends(self, *arguments):
        run = self.execute(*AMENDS, *arguments)
        assert run.returncode == 0, run.stdout + run.stderr
        return run.stdout

    def orders(self, customer):
        with build_opener(ProxyHandler({})).open(f"{self.shop_url}/orders") as response:
            return [order for order in json.load(response) if order["customer"] == customer]

    def counts(self, customer):
        """Return the state, sends and cancellations of each order that the customer has, oldest first."""
        return [(order["state"], order["sends"], order["cancels"]) for order in self.orders(customer)]

    def records(self, topic, id):
        with PartitionReader(self.cluster) as reader:
            ends = reader.ends(topic, range(self.cluster.partitions))
            return [r for batch in reader.read(dict.fromkeys(ends, HEAD), ends) for r in batch if r.key == id.encode()]

    def steps(self, id):
        events = [decode(record.value) for record in self.records(self.cluster.topics.ledger, id)]
        return [event for event in events if isinstance(event, StepEvent)]

    def await_phase(self, id, phase):
        def has_reached():
            return [decode(r.value).phase for r in self.records(self.cluster.topics.workflows, id)][-1:] == [phase]

        try:
            eventually(has_reached, DEADLINE_S, interval_s=0.25)
        except AssertionError as error:
            error.add_note("\n".join(part.log_tail() for part in self.parts.running))
            raise


def script_command(code, given):
    return ["node", "--input-type=module", "-e", PRELUDE + code, json.dumps(given)]


@pytest.fixture(scope="module")
def example(tmp_path_factory):
    """A copy of the example with its packages, and with nothing else of the checkout."""
    packages = install(json.loads((ROOT / EXAMPLE / "package.json").read_text())["dependencies"])
    copy = tmp_path_factory.mktemp("node") / "my producer"
    shutil.copytree(ROOT / EXAMPLE, copy, ignore=shutil.ignore_patterns("node_modules", ".amends"))
    (copy / "node_modules").symlink_to(packages)
    return copy


@pytest.fixture(scope="module")
def deployment(example, kafka, redis_url):
    cluster = settings_of(kafka, f"t{uuid.uuid4().hex[:10]}", partitions=5).model_copy(update={"lanes": ("shop",)})
    create_topics(cluster)
    eventually(lambda: not check_topics(cluster))
    with ExitStack() as stack:
        shop = stack.enter_context(subprocess.Popen(["node", "shop.js", "0"], cwd=example, stdout=subprocess.PIPE))
        stack.callback(shop.kill)
        url = shop.stdout.readline().decode().strip()
        parts = ManagedProcesses(environment(cluster, redis_url) | {"AMENDS_KAFKA__COMPRESSION_TYPE": "zstd"}, example)
        stack.callback(parts.stop)
        parts.amends("processor", "processor", environment={"AMENDS_PROCESSOR__APPLICATION_ID": cluster.topic_prefix})
        connection = {"AMENDS_COMPENSATOR__CONNECTIONS__SHOP__URL": url}
        parts.amends("compensator", "compensator", "--lane", "shop", "--processes", "1", environment=connection)
        made = Deployment(cluster, parts, example, url)
        eventually(lambda: made.main("succeed", uuid.uuid4().hex).returncode == 0, DEADLINE_S)  # the processor is up
        yield made


def test_a_successful_workflow_stays_and_its_id_is_then_refused(deployment):
    first = deployment.main("succeed", "kept")
    assert (first.returncode, first.stderr) == (0, "")
    second = deployment.main("fail", "kept")
    assert second.stderr == "AlreadyExists: kept already exists and is SUCCEEDED\n"
    deployment.await_phase("kept", Phase.SUCCEEDED)
    assert deployment.counts("kept") == [KEPT, KEPT]


def test_a_failed_workflow_is_undone_once_and_its_timeline_is_readable(deployment):
    assert deployment.main("fail", "failed").returncode == 1
    deployment.await_phase("failed", Phase.COMPENSATED)
    assert deployment.counts("failed") == [CANCELLED, CANCELLED]
    shown = deployment.amends("workflows", "show", "failed")
    for text in ("node-producer", "shop.order", "the customer's card was declined", "undone"):
        assert text in shown


def test_a_killed_workflow_is_undone_once(deployment):
    assert deployment.main("kill", "killed").returncode == -signal.SIGKILL
    deployment.await_phase("killed", Phase.COMPENSATED)
    assert deployment.counts("killed") == [CANCELLED, CANCELLED]


def test_a_lost_answer_is_probed_and_undone(deployment):
    assert deployment.main("lose", "lost").returncode == 1
    deployment.await_phase("lost", Phase.COMPENSATED)
    assert deployment.counts("lost") == [CANCELLED, CANCELLED]
    chair, last = deployment.orders("lost")[-1], deployment.steps("lost")[-1]
    assert chair["probes"] >= 1
    assert (last.status, forward_key(last.step_id)) == ("UNKNOWN", chair["key"])


def test_success_is_not_confirmed_if_an_unknown_call_never_arrived(deployment):
    code = """await run(async (workflow) => {
      await order(workflow, "desk");
      await workflow.call({ ...placeOrder, send: () => Promise.reject(new Error("reset")) }, "x", {}).catch(() => {});
    })"""
    assert "NotRunning" in deployment.script(code, "denied").stderr
    deployment.await_phase("denied", Phase.COMPENSATED)
    assert deployment.counts("denied") == [CANCELLED]


def test_a_workflow_can_succeed_after_a_refused_call(deployment):
    code = 'await run((workflow) => order(workflow, "piano").catch(() => order(workflow, "lamp")))'
    assert deployment.script(code, "refused").returncode == 0
    assert [step.status for step in deployment.steps("refused")] == ["STARTED", "FAILED", "STARTED", "SUCCEEDED"]
    assert deployment.counts("refused") == [KEPT]


def test_heartbeats_keep_a_workflow_running_and_a_duplicate_does_not_disturb_it(deployment):
    code = 'await run(async (workflow) => { await order(workflow, "lamp"); await proceed(); }, { leaseMs: 4000 })'
    with deployment.paused_script(code, "busy") as process:
        assert deployment.main("fail", "busy").stderr == "AlreadyExists: busy already exists and is RUNNING\n"
        eventually(
            lambda: len(deployment.records(deployment.cluster.topics.ledger, "busy")) > 11, DEADLINE_S, interval_s=0.5
        )
        _, errors = process.communicate(timeout=DEADLINE_S)
    assert process.returncode == 0, errors
    assert deployment.counts("busy") == [KEPT]


def test_a_call_after_a_rollback_is_not_made(deployment):
    code = """await run(async (workflow) => {
      await order(workflow, "desk");
      await proceed();
      await order(workflow, "chair");
    })"""
    with deployment.paused_script(code, "stopped") as process:
        deployment.amends("workflows", "undo", "stopped", "--yes", "--reason", "a test")
        _, errors = process.communicate(timeout=DEADLINE_S)
    assert "shop.order was not called" in errors
    deployment.await_phase("stopped", Phase.COMPENSATED)
    assert deployment.counts("stopped") == [CANCELLED]
    assert deployment.steps("stopped")[-1].status == "NOT_EXECUTED"


def test_a_call_is_not_made_once_half_of_its_lease_has_passed(deployment):
    code = """const contract = { ...placeOrder.contract, call: { idempotency: "key", lease_ms: 1 } };
      await run((workflow) => workflow.call({ ...placeOrder, contract }, "desk", { customer: given, item: "desk" }))"""
    assert "shop.order was not called" in deployment.script(code, "late").stderr
    deployment.await_phase("late", Phase.COMPENSATED)
    assert deployment.counts("late") == []


def test_non_ascii_ids_land_on_the_partitions_that_python_chooses(deployment):
    ids = [f"{stem}{'é' * (number % 4)}-{number}" for stem in ("größe", "注文", "🧾", "заказ") for number in range(8)]
    code = """await withLedger((ledger) => Promise.all(given.map((id) =>
      runWorkflow(ledger, id, (workflow) => id === given[0] && order(workflow, "desk")))))"""
    run = deployment.script(code, ids)
    assert run.returncode == 0, run.stderr
    with PartitionReader(deployment.cluster) as reader:
        ends = reader.ends(deployment.cluster.topics.ledger, range(5))
        found = {(r.key.decode(), r.partition) for batch in reader.read(dict.fromkeys(ends, HEAD), ends) for r in batch}
    assert {each for each in found if each[0] in ids} == {(id, partition_for(id.encode(), 5)) for id in ids}
    deployment.amends("workflows", "undo", ids[0], "--yes", "--reason", "a test")
    deployment.await_phase(ids[0], Phase.COMPENSATED)
    assert deployment.counts(ids[0]) == [CANCELLED]


def test_a_status_record_is_read_in_the_registry_framing_but_not_with_an_unknown_schema(deployment):
    deployment.main("succeed", "framed")
    value = encode(decode(deployment.records(deployment.cluster.topics.workflows, "framed")[-1].value))
    code = """import { decodeStatus } from "./wire.js";
      const headers = { "amends-schema": Buffer.from(given.schema) };
      console.log(decodeStatus({ value: Buffer.from(given.value, "hex"), headers }).phase);"""
    framed = (frame(7) + value[10:]).hex()
    assert deployment.script(code, {"value": framed, "schema": value[2:10].hex()}).stdout == "SUCCEEDED\n"
    assert "unknown schema" in deployment.script(code, {"value": framed, "schema": "0" * 16}).stderr


@pytest.mark.parametrize(
    ("status", "phase", "state", "cancels"),
    [("SUCCEEDED", Phase.SUCCEEDED, "placed", 0), ("ABORTED", Phase.COMPENSATED, "cancelled", 1)],
)
def test_step_functions_handlers_share_a_workflow_across_processes(deployment, status, phase, state, cancels):
    arn = f"arn:aws:states:eu-west-1:000000000000:execution:furnish:{status}"
    execution = {"executionArn": arn, "startTime": "2030-01-01T00:00:00Z", "timeoutSeconds": 3600}
    run, retried = (json.loads(deployment.invoke("start", **execution).stdout) for _ in range(2))
    assert run == retried

    def order(item, **more):
        return deployment.invoke("order", run=run, callId=item, input={"customer": arn, "item": item, **more})

    assert deployment.invoke("end", detail={"executionArn": arn, "status": "RUNNING"}).returncode == 0
    assert order("desk").returncode == 0
    assert [order("chair", lose_answer=True).returncode for _ in range(2)] == [1, 0]  # a Retry
    for _ in range(2):  # EventBridge may deliver an event twice
        assert deployment.invoke("end", detail={"executionArn": arn, "status": status}).returncode == 0
    deployment.await_phase(arn, phase)
    assert "shop.order was not called" in order("lamp").stderr  # a redrive, or a task that starts late
    first = step_id(arn, run["offset"], "shop.order:desk", 0, salt=run["scope"])
    assert deployment.orders(arn)[0]["key"] == forward_key(first)
    assert deployment.counts(arn) == [(state, 1, cancels), (state, 2, cancels)]
    assert arn not in deployment.amends("incidents", "list", "--json")
