"""On a broker that denies by default, the documented ACLs are sufficient and each one is necessary."""

from __future__ import annotations

import threading
import uuid
from collections.abc import Callable, Iterator
from concurrent.futures import ThreadPoolExecutor
from contextlib import ExitStack, closing

import pytest
from tests.security.acls import grant_all, restore, withdraw
from tests.security.components import await_undone, compensator, fail_a_workflow, processor, variables_of
from tests.security.secured_broker import SecuredBroker
from tests.security.tools import LANE
from tests.support.kafka_helpers import eventually
from tests.support.pager import opened, serving
from tests.support.repetitions import chosen_in_ci

from amends.console.cli.app import run
from amends.console.notifier.service import serve
from amends.console.notifier.settings import NotifierSettings
from amends.console.notifier.sinks import Slack
from amends.kafka.access.acls import Acl, AclRole, Operation, required_acls
from amends.kafka.admin.status_shards import WritableShards, readable_shards
from amends.kafka.admin.topics import create_topics
from amends.kafka.client.auth_failures import auth_failure_tracker
from amends.kafka.errors import AccessRefused, TopicsWrong
from amends.kafka.produce.publisher import Publisher
from amends.kafka.settings import KafkaSettings
from amends.processors.runtime.interfaces import RightMissingError
from amends.producers import ProducerSettings, look_up, workflow
from amends.producers.execution.kafka_ledger import kafka_runtime
from amends.schemas.serialization.codec import encode
from amends.tools.errors import LedgerUnavailable

pytestmark = [pytest.mark.kafka, pytest.mark.sampled]

WAY = "SCRAM-SHA-512"
PREFIX = f"r{uuid.uuid4().hex[:8]}"


@pytest.fixture(scope="module")
def granted(secured: SecuredBroker) -> SecuredBroker:
    """Every part has its rights on the topics of `PREFIX`, and they are made."""
    grant_all(secured, PREFIX)
    create_topics(secured.settings(WAY, "topics", PREFIX))
    return secured


def settings(secured: SecuredBroker, part: AclRole) -> KafkaSettings:
    return secured.settings(WAY, part.value, PREFIX)


def right_of(part: AclRole, name: str) -> Acl:
    kafka, wanted = KafkaSettings(topic_prefix=PREFIX, lanes=(LANE,)), name.replace("P.", f"{PREFIX}.", 1)
    return next(right for right in required_acls(part, kafka, application_id=PREFIX) if right.name == wanted)


@pytest.fixture
def without(granted: SecuredBroker) -> Iterator[Callable[[AclRole, str, Operation], str]]:
    """Take a right away for the length of a test; return the name of what it is on."""
    with ExitStack() as stack:

        def take(part: AclRole, name: str, operation: Operation) -> str:
            right = right_of(part, name)
            stack.callback(restore, granted, part, right)
            withdraw(granted, part, right, operation)
            return right.name

        yield take


PROCESSOR_NEEDS = [
    ("P.ledger", Operation.READ), ("P.ledger", Operation.WRITE), ("P.ledger", Operation.DESCRIBE_CONFIGS),
    ("P.workflows", Operation.WRITE), ("P.incidents", Operation.WRITE), (f"P.undo.{LANE}", Operation.WRITE),
    (f"dlq.P.undo.{LANE}", Operation.WRITE), ("dlq.P.ledger", Operation.WRITE),
    ("P.processor-transactions-changelog", Operation.READ), ("P.processor-transactions-changelog", Operation.WRITE),
    (PREFIX, Operation.READ), (f"{PREFIX}-checkpoint-", Operation.WRITE),
]  # fmt: skip


@pytest.mark.parametrize(
    ("name", "operation"),
    chosen_in_ci(PROCESSOR_NEEDS, PROCESSOR_NEEDS[:3] + PROCESSOR_NEEDS[-2:]),
    ids=lambda given: str(given).replace(PREFIX, "p"),
)
def test_a_processor_without_one_of_its_acls_exits_and_names_it(
    granted: SecuredBroker, without: Callable[[AclRole, str, Operation], str], name: str, operation: Operation
) -> None:
    named = without(AclRole.PROCESSOR, name, operation)
    with pytest.raises(RightMissingError) as raised, processor(settings(granted, AclRole.PROCESSOR)) as running:
        eventually(lambda: running.ended or running.partitions)
    assert named in str(raised.value)
    assert "amends acls" in str(raised.value)


COMPENSATOR_NEEDS = [
    ("P.ledger", Operation.READ), ("P.ledger", Operation.WRITE), (f"P.undo.{LANE}", Operation.READ),
    (f"dlq.P.undo.{LANE}", Operation.WRITE), (f"P.compensator.{LANE}", Operation.READ),
]  # fmt: skip


@pytest.mark.parametrize(("name", "operation"), COMPENSATOR_NEEDS, ids=str)
def test_a_compensator_without_one_of_its_acls_exits_and_names_it(
    granted: SecuredBroker, without: Callable[[AclRole, str, Operation], str], name: str, operation: Operation
) -> None:
    named = without(AclRole.COMPENSATOR, name, operation)
    with pytest.raises(AccessRefused) as raised, compensator(settings(granted, AclRole.COMPENSATOR)):
        pytest.fail("it started")
    assert named in str(raised.value)
    assert "amends acls" in str(raised.value)


@pytest.mark.parametrize(
    ("name", "operation"),
    [("P.ledger", Operation.WRITE), ("P.ledger", Operation.READ), ("P.workflows", Operation.READ)],
    ids=str,
)
def test_an_agent_without_one_of_its_acls_calls_no_tool(
    granted: SecuredBroker, without: Callable[[AclRole, str, Operation], str], name: str, operation: Operation
) -> None:
    named = without(AclRole.AGENTS, name, operation)
    runtime = kafka_runtime(settings(granted, AclRole.AGENTS))
    with pytest.raises(LedgerUnavailable, match=f"{named}: {operation.value}"), workflow("w", runtime=runtime):
        pytest.fail("the block ran")
    runtime.close()


def test_the_acls_on_the_status_topic_are_optional(
    granted: SecuredBroker, without: Callable[[AclRole, str, Operation], str], caplog: pytest.LogCaptureFixture
) -> None:
    agents, processors = settings(granted, AclRole.AGENTS), settings(granted, AclRole.PROCESSOR)
    assert WritableShards(processors)() == readable_shards(agents) == agents.wanted_shards
    named = without(AclRole.AGENTS, "P.status", Operation.READ)
    without(AclRole.PROCESSOR, "P.status", Operation.WRITE)
    eventually(lambda: WritableShards(processors)() == readable_shards(agents) == 0)
    caplog.clear()
    auth_failure_tracker.forget()
    runtime = kafka_runtime(agents, ProducerSettings(standing_within_ms=60_000))
    with processor(processors), closing(runtime):
        with workflow(workflow_id := uuid.uuid4().hex, runtime=runtime, confirm="raise"):
            pass
        assert look_up(workflow_id, runtime=runtime) is not None
    assert caplog.text.count(named) == 2  # by the agent and by the processor
    assert auth_failure_tracker.message() == ""


def test_the_console_names_the_resource_of_a_missing_acl(
    granted: SecuredBroker,
    without: Callable[[AclRole, str, Operation], str],
    monkeypatch: pytest.MonkeyPatch,
    capsys: pytest.CaptureFixture[str],
) -> None:
    named = without(AclRole.CONSOLE, "P.workflows", Operation.READ)
    without(AclRole.CONSOLE, "P.workflows", Operation.DESCRIBE_CONFIGS)
    for name, value in variables_of(settings(granted, AclRole.CONSOLE)).items():
        monkeypatch.setenv(name, value)
    assert run(["workflows", "list"]) != 0
    assert f"topic {named}" in (output := capsys.readouterr().err)
    assert "amends acls" in output


def test_a_notifier_pages_with_its_acls_and_exits_without_the_group_acl(
    granted: SecuredBroker, without: Callable[[AclRole, str, Operation], str], monkeypatch: pytest.MonkeyPatch
) -> None:
    monkeypatch.setenv("no_proxy", "127.0.0.1")
    kafka, stop = settings(granted, AclRole.NOTIFIER), threading.Event()
    with Publisher(granted.setup_settings(PREFIX), deadline_ms=60_000) as publisher:
        publisher.publish_sync(kafka.topics.incidents, key=b"a", value=encode(opened("a")))
    with serving() as slack, ThreadPoolExecutor(1) as thread:
        sinks = [Slack(PREFIX, slack.url)]
        running = thread.submit(serve, kafka, NotifierSettings(), sinks, stop)
        try:
            eventually(lambda: slack.posted or running.done(), 120)
        finally:
            stop.set()
        running.result()
    assert slack.taken()
    named = without(AclRole.NOTIFIER, "P.notifier.", Operation.READ)
    with pytest.raises(AccessRefused, match=f"{named}slack"):
        serve(kafka, NotifierSettings(), sinks, threading.Event())


def test_topics_are_not_created_without_the_acl(granted: SecuredBroker, topic_prefix: str) -> None:
    with pytest.raises(TopicsWrong, match=r"could not be created.*amends acls"):
        create_topics(granted.settings(WAY, "console", topic_prefix))


@pytest.mark.exhaustive
def test_a_revoked_acl_stops_the_processor_and_nothing_is_lost_once_it_is_granted_again(
    granted: SecuredBroker, without: Callable[[AclRole, str, Operation], str]
) -> None:
    workflow_id = f"w-{uuid.uuid4().hex[:8]}"
    with compensator(settings(granted, AclRole.COMPENSATOR)):
        with (  # noqa: PT012 - what it does while the right goes
            pytest.raises(RightMissingError, match="amends acls"),
            processor(settings(granted, AclRole.PROCESSOR)) as running,
        ):
            eventually(lambda: running.partitions == 2)
            without(AclRole.PROCESSOR, f"P.undo.{LANE}", Operation.WRITE)
            fail_a_workflow(settings(granted, AclRole.AGENTS), workflow_id)
            eventually(lambda: running.ended)
        assert "authorization failed" in auth_failure_tracker.message()
        restore(granted, AclRole.PROCESSOR, right_of(AclRole.PROCESSOR, f"P.undo.{LANE}"))
        with processor(settings(granted, AclRole.PROCESSOR)):
            await_undone(workflow_id)


def test_an_operator_with_the_decision_acls_can_roll_back_a_finished_workflow(
    granted: SecuredBroker, monkeypatch: pytest.MonkeyPatch, capsys: pytest.CaptureFixture[str]
) -> None:
    workflow_id = f"w-{uuid.uuid4().hex[:8]}"
    with processor(settings(granted, AclRole.PROCESSOR)), compensator(settings(granted, AclRole.COMPENSATOR)):
        fail_a_workflow(settings(granted, AclRole.AGENTS), workflow_id, fails=False)
        arguments = ["workflows", "undo", workflow_id, "--reason", "wrong prices", "--by", "ann", "--yes"]
        for part, code in ((AclRole.CONSOLE, 1), (AclRole.DECISIONS, 0)):
            for name, value in variables_of(settings(granted, part)).items():
                monkeypatch.setenv(name, value)
            assert run(arguments) == code, capsys.readouterr().err
            assert (".ledger: Write" in capsys.readouterr().err) is (part is AclRole.CONSOLE)
        await_undone(workflow_id)


def test_one_principal_with_the_acls_of_serve_can_roll_back_a_workflow(granted: SecuredBroker) -> None:
    workflow_id = f"w-{uuid.uuid4().hex[:8]}"
    with processor(settings(granted, AclRole.SERVE)), compensator(settings(granted, AclRole.SERVE)):
        fail_a_workflow(settings(granted, AclRole.AGENTS), workflow_id)
        await_undone(workflow_id)
