"""Five evicted workflows on five partitions have changed one record, and a rewind takes their changes back.

All scenarios share one deployment and run at once. Each is judged by the record that its service holds.
"""

import itertools
import uuid
from contextlib import ExitStack, closing, suppress
from types import SimpleNamespace

import boto3
import psycopg
import pytest
from tests.architecture.source_roots import ROOT
from tests.postgres import rewound_tools
from tests.postgres.databases import Database
from tests.support.http_server import served
from tests.support.kafka_helpers import eventually, settings_of
from tests.support.moto_server import aws_environment, running_moto

from amends.console.actions.kafka_ledger import KafkaLedger
from amends.console.client.kafka_backend import KafkaBackend
from amends.console.decisions.model import Action, ActionRequest, Target
from amends.console.rewind.model import MemberQuery, Selection
from amends.console.rewind.report import COLUMNS
from amends.console.rewind.service import RewindService
from amends.console.settings import ConsoleSettings
from amends.console.store import Follower, Store
from amends.console.views.read_model import IncidentFilter
from amends.integrations import intercept
from amends.kafka.admin.topics import check_topics, create_topics
from amends.local.supervision.components import ManagedProcesses, environment
from amends.producers import ProducerSettings, workflow
from amends.producers.execution.kafka_ledger import kafka_runtime
from amends.schemas.keys import partition_for
from amends.schemas.topics import FAUST, TRANSACTIONS
from amends.tools.calling.exemption import exempt

pytestmark = [pytest.mark.kafka, pytest.mark.redis, pytest.mark.exhaustive]

DEADLINE_S, GRACE_MS, WORKFLOWS = 180, 3_000, 5
KINDS = ("tool", "http", "dynamodb", "s3", "postgres")
COMPARING_KINDS = [each for each in KINDS if each != "s3"]
OTHER_WRITES = {"alone": (None, None), "between": (3, "theirs"), "reverted": (5, "v4")}
"""For each scenario, the workflow after which another actor writes to the record, and the value that it writes."""
LATE_WRITES = {
    "counted": "stock = 50",
    "same": "state = 'v1'",
    "other": "state = 'v1', note = 'theirs'",
    "earlier": "note = 'theirs'",
}
"""What a workflow outside the selection sets in a row: after the preview, or, in the last scenario, before it."""


class Records:
    """One record for each kind of call and each scenario. A write outside a workflow is the other actor's."""

    def __init__(self, service, database):
        self._service, self._database = service, database
        self._s3, self._dynamodb = boto3.client("s3"), boto3.client("dynamodb")
        self._s3.create_bucket(Bucket=database.name)
        self._s3.put_bucket_versioning(Bucket=database.name, VersioningConfiguration={"Status": "Enabled"})
        self._dynamodb.create_table(
            TableName=database.name,
            KeySchema=[{"AttributeName": "id", "KeyType": "HASH"}],
            AttributeDefinitions=[{"AttributeName": "id", "AttributeType": "S"}],
            BillingMode="PAY_PER_REQUEST",
        )
        for scenario in (*OTHER_WRITES, "kept"):
            service.versions |= {f"/cities/{scenario}": ["v0"], f"/pages/{scenario}": ["v0"]}
            self._s3.put_object(Bucket=database.name, Key=scenario, Body=b"v0")
            item = {"id": {"S": scenario}, "state": {"S": "v0"}, "version": {"N": "0"}}
            self._dynamodb.put_item(TableName=database.name, Item=item)
            database.run(f'create table "{scenario}" (id int primary key, state text)')
            database.run(f"insert into \"{scenario}\" values (1, 'v0')")

    def write(self, kind, scenario, value, *, is_agent):
        if kind == "tool" and is_agent:
            rewound_tools.move(scenario, value)
        elif kind in ("tool", "http"):
            rewound_tools.write("cities" if kind == "tool" else "pages", scenario, value)
        elif kind == "s3":
            self._s3.put_object(Bucket=self._database.name, Key=scenario, Body=value.encode())
        elif kind == "dynamodb":  # with optimistic locking
            self._dynamodb.update_item(
                TableName=self._database.name,
                Key={"id": {"S": scenario}},
                UpdateExpression="SET #state = :state, version = version + :one",
                ConditionExpression="version = :seen",
                ExpressionAttributeNames={"#state": "state"},
                ExpressionAttributeValues={
                    ":state": {"S": value},
                    ":one": {"N": "1"},
                    ":seen": self._read_item(scenario)["version"],
                },
            )
        else:
            with psycopg.connect(self._database.url) as connection:
                connection.execute(f'update "{scenario}" set state = %s', [value])

    def read(self, kind, scenario):
        if kind in ("tool", "http"):
            return self._service.versions[f"/{'cities' if kind == 'tool' else 'pages'}/{scenario}"][-1]
        if kind == "s3":
            return self._s3.get_object(Bucket=self._database.name, Key=scenario)["Body"].read().decode()
        if kind == "dynamodb":
            return self._read_item(scenario)["state"]["S"]
        return self._database.run(f'select state from "{scenario}"')[0][0]

    def _read_item(self, scenario):
        return self._dynamodb.get_item(TableName=self._database.name, Key={"id": {"S": scenario}})["Item"]


def id_on(partition, name):
    ids = (f"{name}-{number}" for number in itertools.count())
    return next(each for each in ids if partition_for(each.encode(), WORKFLOWS) == partition)


def run_agents(records, runtime):
    """Run the workflows of all scenarios, and return their ids by scenario, oldest first."""
    ids = {}
    for kind, (scenario, (after, theirs)) in itertools.product(KINDS, OTHER_WRITES.items()):
        release = f"{kind}-{scenario}"
        ids[kind, scenario] = [id_on(partition, release) for partition in range(WORKFLOWS)]
        for number, name in enumerate(ids[kind, scenario], start=1):
            with workflow(name, runtime=runtime, release=release, confirm="raise"):
                records.write(kind, scenario, f"v{number}", is_agent=True)
            if number == after:
                with exempt():  # as in a process without amends
                    records.write(kind, scenario, theirs, is_agent=False)
    return ids


def fail_after_being_kept(records, runtime, store, actions, kind):
    """Let an operator keep a running workflow's value over an older one's, and then let that workflow fail."""
    older = f"older-{kind}"

    def decide(action, target, name):
        assert store.catch_up(timeout_s=DEADLINE_S)
        assert actions.perform(ActionRequest(action, target, name, "checked"), "ann").ok

    with workflow(older, runtime=runtime, confirm="raise"):
        records.write(kind, "kept", "v1", is_agent=True)
    with suppress(ZeroDivisionError), workflow(f"newer-{kind}", runtime=runtime):
        records.write(kind, "kept", "v2", is_agent=True)
        decide(Action.UNDO, Target.WORKFLOW, older)
        eventually(lambda: store.incident_records(IncidentFilter(workflow=older)), DEADLINE_S)
        [incident] = store.incident_records(IncidentFilter(workflow=older))
        decide(Action.ACCEPT_LOSS, Target.INCIDENT, incident.incident_id)
        raise ZeroDivisionError


def await_eviction(store, runtime, ids):
    names = itertools.count()

    def is_evicted():
        for partition in range(WORKFLOWS):  # a partition's time passes only with new records
            with workflow(id_on(partition, f"later-{next(names)}"), runtime=runtime):
                pass
        return store.catch_up(timeout_s=DEADLINE_S) and not any(map(store.status, itertools.chain(*ids.values())))

    eventually(is_evicted, DEADLINE_S, interval_s=0.5)


def start_beside_other_workflows(rewinds, store, database, runtime):
    """Start one rewind for each of `LATE_WRITES`, and return their ids."""

    def update(name, scenario, values):
        with (
            intercept(contracts=["postgres"]),
            workflow(name, runtime=runtime, confirm="raise"),
            psycopg.connect(database.url) as connection,
        ):
            connection.execute(f"update {scenario} set {values}")
        assert store.catch_up(timeout_s=DEADLINE_S)

    started = {}
    database.install(counters=["stock"])
    for scenario, values in LATE_WRITES.items():
        database.run(f"create table {scenario} (id int primary key, state text, note text, stock int default 10)")
        database.run(f"insert into {scenario} values (1, 'v0')")
        update(f"bad-{scenario}", scenario, "stock = stock - 1" if scenario == "counted" else "state = 'v1'")
        if scenario == "earlier":
            update(f"good-{scenario}", scenario, values)
        preview = rewinds.preview(Selection(ids=(f"bad-{scenario}",)), "ann")
        if scenario != "earlier":
            update(f"good-{scenario}", scenario, values)
        started[scenario] = rewinds.start(preview.id, preview.version, "ann", "a bad release").id
    return started


def rewind_all(rewinds, scenarios, others):
    started = list(others)
    for kind, scenario in scenarios:
        preview = rewinds.preview(Selection(release=f"{kind}-{scenario}", since_ms=1), "ann")
        assert (preview.count, preview.longest_chain) == (WORKFLOWS, WORKFLOWS), preview
        started.append(rewinds.start(preview.id, preview.version, "ann", "a bad release").id)

    def are_idle():
        rewinds.advance()
        return all(rewinds.get(each).is_idle for each in started)

    eventually(are_idle, DEADLINE_S, interval_s=0.2)


@pytest.fixture(scope="module", params=[TRANSACTIONS, pytest.param(FAUST, marks=pytest.mark.exhaustive)])
def world(request, postgres, kafka, redis_url, tmp_path_factory):
    prefix, lanes = f"t{uuid.uuid4().hex[:10]}", (rewound_tools.LANE, "aws", "postgres")
    cluster = settings_of(kafka, prefix, partitions=WORKFLOWS).model_copy(update={"lanes": lanes})
    create_topics(cluster, request.param)
    eventually(lambda: not check_topics(cluster))
    with ExitStack() as stack:
        service, moto = stack.enter_context(rewound_tools.RecordService()), stack.enter_context(running_moto())
        stack.enter_context(served(service))
        patch = stack.enter_context(pytest.MonkeyPatch.context())
        for name, value in {**aws_environment(moto.url), "RECORDS_URL": service.url}.items():
            patch.setenv(name, value)
        patch.setattr(boto3, "DEFAULT_SESSION", None)
        stack.enter_context(Database(postgres, "postgres")).run(f"create database {prefix} template installed")
        database = stack.enter_context(Database(postgres, prefix))
        variables = {
            **environment(cluster, redis_url),
            "AMENDS_PROCESSOR__APPLICATION_ID": prefix,
            "AMENDS_PROCESSOR__ENGINE": request.param,
            "AMENDS_COMPENSATOR__REGISTRY_PREFIX": prefix,
            "AMENDS_POSTGRES__URL": database.url,
        }
        parts = ManagedProcesses(variables, tmp_path_factory.mktemp("rewind"), ROOT)
        stack.callback(parts.stop)
        parts.python("processor", "bench.short_grace", str(GRACE_MS))
        parts.amends("compensator", "compensator", rewound_tools.__name__, "aws", "postgres", "--processes", "2")
        store = stack.enter_context(closing(Store(parts.folder / "console.db", cluster.topics, None, GRACE_MS)))
        follower = Follower(store, cluster, prefix)
        follower.start()
        stack.callback(follower.stop)
        waits = ("lease_ms", "standing_within_ms", "write_within_ms", "confirm_within_ms")
        patient = ProducerSettings.model_validate(dict.fromkeys(waits, DEADLINE_S * 1_000))
        runtime = stack.enter_context(closing(kafka_runtime(cluster, patient)))
        records = Records(service, database)
        contracts = [rewound_tools.declare_page_edit(service.url), "aws", "postgres"]
        with intercept(contracts=contracts):
            ids = run_agents(records, runtime)
        await_eviction(store, runtime, ids)
        ledger = stack.enter_context(closing(KafkaLedger(cluster)))
        rewinds = stack.enter_context(closing(RewindService(store, ledger, ConsoleSettings())))
        late = start_beside_other_workflows(rewinds, store, database, runtime)
        rewind_all(rewinds, ids, late.values())
        actions = stack.enter_context(closing(KafkaBackend(cluster))).actions
        with intercept(contracts=contracts):
            for kind in COMPARING_KINDS:
                fail_after_being_kept(records, runtime, store, actions, kind)
        assert store.catch_up(timeout_s=DEADLINE_S)
        yield SimpleNamespace(
            records=records, ids=ids, store=store, service=service, database=database, rewinds=rewinds, late=late
        )


def list_incidents(world, kind, scenario):
    """Return the number of the workflow and the kind of every incident that was ever opened in a scenario."""
    return [
        (number, incident.kind)
        for number, workflow_id in enumerate(world.ids[kind, scenario], start=1)
        for incident in world.store.incident_records(IncidentFilter(workflow=workflow_id, closed_too=True))
    ]


@pytest.mark.parametrize("kind", KINDS)
def test_the_record_gets_its_original_value_without_an_incident(world, kind):
    assert (world.records.read(kind, "alone"), list_incidents(world, kind, "alone")) == ("v0", [])


def test_each_value_is_restored_once_and_newest_first(world):
    written = [f"v{number}" for number in range(WORKFLOWS + 1)]
    assert world.service.versions["/pages/alone"] == [*written, *reversed(written[:-1])]


@pytest.mark.parametrize("kind", COMPARING_KINDS)
def test_a_change_between_two_workflows_is_kept_and_reaches_an_operator(world, kind):
    assert world.records.read(kind, "between") == "theirs"
    assert list_incidents(world, kind, "between") == [(3, "changed_since")]


@pytest.mark.parametrize("kind", COMPARING_KINDS)
def test_a_revert_of_the_last_workflow_is_kept_and_reaches_an_operator(world, kind):
    assert world.records.read(kind, "reverted") == "v4"
    assert list_incidents(world, kind, "reverted") == [(5, "changed_since")]


@pytest.mark.parametrize(("scenario", "value"), [("between", "theirs"), ("reverted", "v4")])
def test_another_actors_version_in_a_bucket_is_kept_without_an_operator(world, scenario, value):
    assert (world.records.read("s3", scenario), list_incidents(world, "s3", scenario)) == (value, [])


@pytest.mark.parametrize(
    ("scenario", "row", "status", "note"),
    [
        ("same", ("v1", None), "stuck", "The data may have changed after the call"),
        ("other", ("v0", "theirs"), "needs-check", "updated the row (id = 1) of other"),
        ("earlier", ("v0", "theirs"), "needs-check", "updated the row (id = 1) of earlier"),
    ],
)
def test_another_workflows_write_to_a_row_is_reported(world, scenario, row, status, note):
    [member] = world.rewinds.members(world.late[scenario], MemberQuery()).rows
    assert (world.database.run(f"select state, note from {scenario}"), member.status) == ([row], status)
    assert note in member.note
    assert "cannot see work that left no trace in its rows" in world.rewinds.get(world.late[scenario]).warning


@pytest.mark.parametrize(("scenario", "is_undone"), [("other", True), ("same", False)])
def test_the_download_says_what_an_undo_leaves_behind(world, scenario, is_undone):
    [row] = world.rewinds.report_rows(world.late[scenario])
    assert ("ON CONFLICT DO NOTHING" in dict(zip(COLUMNS, row, strict=True))["residue"]) is is_undone


def test_the_report_names_a_counter_that_another_writer_had_written(world):
    [row] = world.rewinds.report_rows(world.late["counted"])
    assert world.database.run("select stock from counted") == [(51,)]
    assert "has since written the row (id = 1) of counted." in dict(zip(COLUMNS, row, strict=True))["why"]
    assert "1 rollback has restored a counter" in world.rewinds.get(world.late["counted"]).message


@pytest.mark.parametrize("kind", COMPARING_KINDS)
def test_a_failed_value_that_returns_after_an_operator_kept_a_newer_one_is_reported(world, kind):
    def find_lost():
        return [each.undone_by for each in world.store.workflow(f"older-{kind}").lost_effects]

    eventually(find_lost, DEADLINE_S)
    assert (world.records.read(kind, "kept"), find_lost()) == ("v1", [f"newer-{kind}"])
