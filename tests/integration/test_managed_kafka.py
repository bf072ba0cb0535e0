"""Topics on a broker that forbids or hides settings. Apache Kafka stands behind an admin client that does both."""

from concurrent.futures import Future

import pytest
from confluent_kafka import KafkaError, KafkaException
from confluent_kafka.admin import AdminClient, ConfigResource

from amends.kafka import KafkaSettings
from amends.kafka.access.acls import AclRole, required_acls
from amends.kafka.admin.cleanup import delete_topics
from amends.kafka.admin.topics import check_topics, create_topics, require_topics
from amends.kafka.client import fork_safety
from amends.kafka.errors import TopicsWrong

pytestmark = pytest.mark.kafka

DURABILITY = ("min.insync.replicas", "unclean.leader.election.enable")


@pytest.fixture
def settings(kafka, topic_prefix):
    made = KafkaSettings(
        bootstrap_servers=kafka.bootstrap_servers, topic_prefix=topic_prefix, partitions=1, replication_factor=1
    )
    yield made
    delete_topics(made)


def answered(result):
    future = Future()
    (future.set_exception if isinstance(result, Exception) else future.set_result)(result)
    return future


def forbid(monkeypatch, names, code, text):
    def create(admin, topics, **options):
        answers = {}
        for topic in topics:
            if found := [name for name in names if name in topic.config]:
                answers[topic.topic] = answered(KafkaException(KafkaError(code, text.format(found[0]))))
            else:
                answers |= AdminClient.create_topics(admin, [topic], **options)
        return answers

    monkeypatch.setattr(fork_safety.AdminClient, "create_topics", create)


def report(monkeypatch, change):
    def describe(admin, resources, **options):
        answers = AdminClient.describe_configs(admin, resources, **options)
        return {resource: answered(change(future.result(30))) for resource, future in answers.items()}

    monkeypatch.setattr(fork_safety.AdminClient, "describe_configs", describe)


def set_on(settings, topic):
    """Return the names of the settings that the real broker holds for the topic itself."""
    admin = AdminClient({"bootstrap.servers": settings.bootstrap_servers})
    (future,) = admin.describe_configs([ConfigResource("topic", topic)]).values()
    return {name for name, entry in future.result(30).items() if entry.source == 1}


@pytest.mark.parametrize(
    ("code", "text"),
    [
        (KafkaError.POLICY_VIOLATION, "Config property '{}' cannot be set"),
        (KafkaError.POLICY_VIOLATION, "Request parameters do not satisfy the configured policy"),
        (KafkaError.INVALID_CONFIG, "only cleanup.policy, retention.ms and message.timestamp.type may be set"),
    ],
)
def test_topics_are_created_without_only_the_forbidden_settings(settings, monkeypatch, caplog, code, text):
    forbid(monkeypatch, DURABILITY, code, text)
    assert settings.topics.ledger in create_topics(settings)
    kept = {"cleanup.policy", "retention.ms", "retention.bytes", "message.timestamp.type", "max.message.bytes"}
    assert set_on(settings, settings.topics.ledger) == kept | {"segment.ms"}
    assert f"created without {', '.join(DURABILITY)}" in caplog.text
    assert check_topics(settings) == []


def test_a_topic_is_never_created_without_its_compaction(settings, monkeypatch):
    forbid(monkeypatch, ["cleanup.policy"], KafkaError.POLICY_VIOLATION, "{} is forbidden")
    with pytest.raises(TopicsWrong, match=r"workflows could not be created: cleanup\.policy is forbidden"):
        create_topics(settings)
    admin = AdminClient({"bootstrap.servers": settings.bootstrap_servers})
    assert settings.topics.workflows not in admin.list_topics(timeout=30).topics


def test_a_wrong_default_for_a_forbidden_setting_is_a_problem_unless_trusted(settings, monkeypatch):
    forbid(monkeypatch, ["message.timestamp.type"], KafkaError.POLICY_VIOLATION, "{} is forbidden")
    create_topics(settings)
    with pytest.raises(TopicsWrong, match="is CreateTime"):
        require_topics(settings)
    trusting = settings.model_copy(update={"topic_check": "trust", "replication_factor": 3})
    require_topics(trusting, required_acls(AclRole.PROCESSOR, trusting))
    with pytest.raises(TopicsWrong, match="has 1 partitions"):
        require_topics(trusting.model_copy(update={"partitions": 2}))


def unparsable(entries):
    entries["min.insync.replicas"].value = "managed"
    return entries


@pytest.mark.parametrize(
    "change",
    [
        lambda entries: {name: entry for name, entry in entries.items() if name not in DURABILITY},
        lambda _: KafkaException(KafkaError(KafkaError._UNSUPPORTED_FEATURE)),
        unparsable,
    ],
)
def test_a_service_starts_with_a_warning_if_settings_cannot_be_read(settings, monkeypatch, caplog, change):
    create_topics(settings)
    report(monkeypatch, change)
    require_topics(settings, required_acls(AclRole.PROCESSOR, settings))
    (warning,) = [record for record in caplog.records if "min.insync.replicas" in record.getMessage()]
    assert warning.levelname == "WARNING"
    assert settings.topics.ledger in warning.getMessage()
