"""Real agents, a processor and `amends compensator postgres` on Kafka. The agents start at once, so waits overlap."""

import os
import signal
import subprocess
import uuid
from contextlib import ExitStack
from types import SimpleNamespace

import httpx
import pytest
from confluent_kafka.admin import AdminClient
from tests.architecture.source_roots import ROOT
from tests.postgres.databases import Database
from tests.support.kafka_helpers import eventually, settings_of
from tests.support.localstripe_server import localstripe_server

from amends.kafka.admin.topics import check_topics, create_topics
from amends.kafka.consume.group_consumer import PartitionConsumer
from amends.kafka.records import TopicPartition
from amends.local.scenarios.topic_listener import TopicListener
from amends.local.supervision.components import AMENDS, ManagedProcesses, environment
from amends.schemas.commands import Phase

pytestmark = [pytest.mark.kafka, pytest.mark.redis]

DEADLINE_S = 180
PASSWORD, WRONG_PASSWORD, STRIPE_KEY = "right-4f1c9e", "wrong-b83a70", "sk_test_1"
OLD_TAG, FUTURE_TAG = uuid.UUID(int=1), uuid.UUID(int=2**128 - 1)
SCENARIOS = {"before": "open_shop", "after": "open_shop", "stripe": "open_shop", "locked": "locked_shop"}
TABLES = f"""
create table accounts (name text primary key, balance int);
create table entries (id serial primary key, account text references accounts on delete cascade);
insert into accounts select unnest(array{list(SCENARIOS)}), 100;
insert into entries (account) select name from accounts, generate_series(1, 3);
insert into amends.changes (tag, relation, operation)
values ('{OLD_TAG}', 'entries'::regclass, 'I'), ('{FUTURE_TAG}', 'entries'::regclass, 'I')
"""


def create_databases(postgres):
    """Create the databases, and the compensator's role, which is the only one that needs a password."""
    rules = postgres.folder / "data" / "pg_hba.conf"
    rules.write_text("host all keeper 127.0.0.1/32 scram-sha-256\n" + rules.read_text())
    with Database(postgres, "postgres") as admin:
        admin.run(f"create role keeper superuser login password '{PASSWORD}'; select pg_reload_conf()")
        for name in set(SCENARIOS.values()):
            admin.run(f"create database {name} template installed")
            with Database(postgres, name) as database:
                database.run(TABLES)


def create_customer(stripe):
    card = {"card[number]": "4242424242424242", "card[exp_month]": 12, "card[exp_year]": 2040, "card[cvc]": "123"}
    token = stripe.post("/v1/tokens", data=card).json()["id"]
    return stripe.post("/v1/customers", data={"source": token}).json()["id"]


@pytest.fixture(scope="module")
def world(postgres, kafka, redis_url, tmp_path_factory):
    prefix = f"t{uuid.uuid4().hex[:10]}"
    cluster = settings_of(kafka, prefix, partitions=1).model_copy(update={"lanes": ("postgres", "stripe")})
    create_topics(cluster)
    eventually(lambda: not check_topics(cluster))
    create_databases(postgres)
    with ExitStack() as stack:
        stripe_url = f"http://127.0.0.1:{stack.enter_context(localstripe_server())}"
        stripe = stack.enter_context(httpx.Client(base_url=stripe_url, auth=(STRIPE_KEY, ""), timeout=DEADLINE_S))
        variables = {
            **environment(cluster, redis_url),
            "AMENDS_PROCESSOR__APPLICATION_ID": prefix,
            "AMENDS_COMPENSATOR__REGISTRY_PREFIX": prefix,
            "AMENDS_PRODUCER__STANDING_WITHIN_MS": "2m",
            "STRIPE_URL": stripe_url,
            "STRIPE_KEY": STRIPE_KEY,
            "STRIPE_CUSTOMER": create_customer(stripe),
        }
        urls = postgres.url("open_shop", f"keeper:{PASSWORD}"), postgres.url("locked_shop", f"keeper:{WRONG_PASSWORD}")
        secrets = {
            "AMENDS_POSTGRES__URL": " ".join(urls),
            "AMENDS_COMPENSATOR__CONNECTIONS__STRIPE__URL": stripe_url,
            "AMENDS_COMPENSATOR__CONNECTIONS__STRIPE__TOKEN": STRIPE_KEY,
        }
        shop = stack.enter_context(Database(postgres, "open_shop"))
        original, lines = shop.contents(), []
        listener = TopicListener(cluster, lines.append)
        listener.start()
        stack.callback(listener.stop)
        parts = ManagedProcesses(variables, tmp_path_factory.mktemp("deployment"), ROOT)
        stack.callback(parts.stop)
        parts.amends("processor", "processor")
        parts.amends("compensator", "compensator", "postgres", "stripe", "--processes", "1", environment=secrets)
        agents = {
            scenario: parts.python(scenario, "tests.postgres.killed_agent", scenario, postgres.url(name))
            for scenario, name in SCENARIOS.items()
        }
        yield SimpleNamespace(**locals())


def await_rollback(world, scenario):
    """Return the agent's exit code and its workflow's timeline, once that is compensated and its rows are restored."""
    agent, components = world.agents[scenario], world.parts.running[:2]
    eventually(lambda: not agent.child.alive, DEADLINE_S)
    eventually(
        lambda: world.listener.ask(lambda seen: seen.settled(scenario)) or world.parts.dead(components), DEADLINE_S
    )
    lines = [line.what for line in world.lines if line.workflow_id == scenario]
    report = "\n".join([*lines, *(part.log_tail() for part in (agent, *components))])
    assert world.listener.ask(lambda seen: seen.phase(scenario)) is Phase.COMPENSATED, report
    assert (
        world.listener.ask(lambda seen: [each for each in seen.incidents.values() if each.workflow_id == scenario])
        == []
    )

    def own_rows(contents):
        return [row for table in ("accounts", "entries") for row in contents[table] if scenario in row]

    assert own_rows(world.shop.contents()) == own_rows(world.original) != []
    return agent.child.exit_code, "\n".join(lines)


@pytest.mark.parametrize(("scenario", "found", "undos"), [("before", "had no effect", 1), ("after", "took effect", 2)])
def test_an_agent_that_is_killed_at_its_commit_is_rolled_back_without_an_operator(world, scenario, found, undos):
    exit_code, timeline = await_rollback(world, scenario)
    assert exit_code == -signal.SIGKILL
    counts = [
        timeline.count(text) for text in ("calls postgres.transaction", "succeeded", found, "row(s) were restored")
    ]
    assert counts == [2, 1, 1, undos], timeline


def test_transactions_and_a_stripe_charge_are_rolled_back_together(world):
    _, timeline = await_rollback(world, "stripe")
    assert timeline.count("row(s) were restored") == 2, timeline
    charges = world.stripe.get("/v1/charges", params={"customer": world.variables["STRIPE_CUSTOMER"]}).json()["data"]
    assert [(each["amount"], each["amount_refunded"]) for each in charges] == [(3000, 3000)]


def test_the_compensator_prunes_only_old_rows_when_it_starts(world):
    def seeded():
        return world.shop.run("select tag from amends.changes where tag in (%s, %s)", [OLD_TAG, FUTURE_TAG])

    eventually(lambda: len(seeded()) < 2, DEADLINE_S)
    assert seeded() == [(FUTURE_TAG,)]


def test_neither_a_right_nor_a_wrong_password_reaches_a_log_or_a_topic(world):
    await_rollback(world, "after")
    cause, written = b"password authentication failed", bytearray()
    with PartitionConsumer(world.cluster) as consumer:
        consumer.add({TopicPartition(name, 0): 0 for name in topic_names(world.cluster)})

        def read_to_the_end():
            records = consumer.poll_batch(1_000).records
            for record in records:
                written.extend(b"".join([record.key or b"", record.value or b"", repr(record.headers).encode()]))
            return not records and cause in written

        eventually(read_to_the_end, DEADLINE_S)
    logged = b"".join(part.log.read_bytes() for part in world.parts.running)
    assert cause in logged
    assert [each for each in (PASSWORD, WRONG_PASSWORD) if each.encode() in written + logged] == []


def topic_names(cluster):
    listed = AdminClient({"bootstrap.servers": cluster.bootstrap_servers}).list_topics(timeout=DEADLINE_S).topics
    return [name for name in listed if name.startswith(cluster.topic_prefix)]


def test_the_compensator_does_not_start_without_the_url(world):
    command = [*AMENDS, "compensator", "postgres", "--processes", "1"]
    variables = {name: value for name, value in os.environ.items() if not name.startswith("AMENDS_")} | world.variables
    done = subprocess.run(command, env=variables, capture_output=True, text=True, timeout=DEADLINE_S, check=False)
    assert done.returncode == 2, done.stderr
    assert "set AMENDS_POSTGRES__URL" in done.stderr
    assert "Traceback" not in done.stderr
