"""The minimum ACLs that each component needs on a cluster that denies access by default.

`amends acls` prints these ACLs for your settings, and the components check the same definition at startup.

- `serve` is for `amends serve`, whose services share one principal.
- `web-console` is for `amends console`. Operators who use it or its API need no Kafka principal.
- `console` is for CLI users who connect to Kafka and only read, and `decisions` for those who also decide.
- `topics` is for `amends topics create`.
- The ACLs on `amends.status` are optional. Without them, agents read the status records of all workflows. Shards save
  traffic; they do not isolate agents. Agents and the CLI also need Read there for lookups, and scan without it.
- Without Read on `amends.incidents`, a processor logs that it cannot delete old ones.
- Only agents with a pre-flight gate use Describe on the compensators' groups, and Read on `amends.incidents`.

The Faust engine uses its own changelog and no transactional id. Switching engines temporarily needs Read and Write on
the other engine's changelog and Delete on the processors' group. No component needs any other permission to alter or
delete, or any cluster-level ACL.

At startup, each component reports all of its missing topic ACLs at once. A missing ACL for a group or transactional id
is reported on first use. The web console keeps running instead: it logs that it cannot read a topic, refuses actions
without Write on the ledger, and shows the members and lag of a group that it cannot describe as unknown.
"""

from __future__ import annotations

from collections.abc import Sequence
from dataclasses import replace
from enum import StrEnum

from amends.kafka.settings import KafkaSettings
from amends.schemas._record import Record
from amends.schemas.topics import FAUST, TRANSACTIONS


class AclRole(StrEnum):
    """A role that can have its own Kafka principal."""

    AGENTS = "agents"  # any process that uses amends.producers, including the callback endpoint
    PROCESSOR = "processor"
    COMPENSATOR = "compensator"  # serves one or more lanes
    NOTIFIER = "notifier"  # pages operators
    CONSOLE = "console"  # read-only commands that connect to Kafka
    DECISIONS = "decisions"  # operators who also write decisions
    TOPICS = "topics"  # creates the topics
    WEB_CONSOLE = "web-console"  # `amends console`
    SERVE = "serve"  # `amends serve`


class Resource(StrEnum):
    """The type of Kafka resource that an ACL applies to."""

    TOPIC = "topic"
    GROUP = "group"
    TRANSACTIONAL_ID = "transactional-id"


class Operation(StrEnum):
    """An ACL operation, in Kafka's spelling. Read and Write imply Describe."""

    READ = "Read"
    WRITE = "Write"
    CREATE = "Create"
    DELETE = "Delete"
    DESCRIBE = "Describe"
    DESCRIBE_CONFIGS = "DescribeConfigs"


class Acl(Record):
    """The operations allowed on one resource or, if `prefixed`, on every resource whose name starts with `name`.

    A component starts without an `optional` ACL, and reports what it cannot do.
    """

    resource: Resource
    name: str
    operations: tuple[Operation, ...]
    prefixed: bool = False
    optional: bool = False


READS = (Operation.READ,)
WRITES = (Operation.WRITE,)
DESCRIBES = (Operation.DESCRIBE,)
BOTH = (Operation.READ, Operation.WRITE)
CHECKS_AND_READS = (Operation.READ, Operation.DESCRIBE_CONFIGS)
CHECKS_AND_WRITES = (Operation.WRITE, Operation.DESCRIBE_CONFIGS)
CHECKS_AND_BOTH = (Operation.READ, Operation.WRITE, Operation.DESCRIBE_CONFIGS)
CREATES = (Operation.CREATE, Operation.DESCRIBE, Operation.DESCRIBE_CONFIGS)


def required_acls(
    part: AclRole,
    settings: KafkaSettings,
    *,
    application_id: str = "amends-processor",
    lanes: Sequence[str] | None = None,
    engine: str = TRANSACTIONS,
) -> tuple[Acl, ...]:
    """Return exactly the ACLs that `part` needs.

    Args:
        application_id: The processor's application id (AMENDS_PROCESSOR__APPLICATION_ID).
        lanes: The lanes that a compensator serves. None means all lanes.
        engine: The engine that the processors use.
    """
    match part:
        case AclRole.AGENTS:
            return _agents(settings)
        case AclRole.PROCESSOR:
            return _processor(settings, application_id, engine)
        case AclRole.COMPENSATOR:
            return _compensator(settings, settings.lanes if lanes is None else lanes)
        case AclRole.NOTIFIER:
            return _notifier(settings)
        case AclRole.CONSOLE:
            return _console(settings, engine)
        case AclRole.DECISIONS:
            return *_console(settings, engine), decision_acl(settings), *_status(settings, *READS)
        case AclRole.TOPICS:
            required = (_topic(t.name, *CREATES) for t in settings.topics.specifications(engine=engine))
            return *required, *_status(settings, Operation.CREATE, Operation.DESCRIBE), _audit(settings, *CREATES)
        case AclRole.WEB_CONSOLE:
            return _web_console(settings, application_id)
        case AclRole.SERVE:
            return _merge(
                *_processor(settings, application_id, engine),
                *required_acls(AclRole.COMPENSATOR, settings, lanes=lanes),
                *_web_console(settings, application_id),
                *_notifier(settings),
                *_agents(settings),  # for the gateway
            )


def console_group(settings: KafkaSettings, database_id: str) -> str:
    """Return the consumer group of the consoles that share a database. One prefixed ACL covers all such groups."""
    return f"{settings.topic_prefix}.console.{database_id}"


def decision_acl(settings: KafkaSettings) -> Acl:
    """Return the ACL that operators need, in addition to the console's, to write decisions."""
    return _topic(settings.topics.ledger, *WRITES)


def engine_change_acls(
    settings: KafkaSettings, *, application_id: str = "amends-processor", engine: str
) -> tuple[Acl, ...]:
    """Return the additional ACLs that a processor needs for the one `--refold` start that switches to `engine`.

    That start reads the other engine's state, marks it as abandoned, and deletes the group's committed offsets.
    """
    left = [settings.topics.changelog(other) for other in (TRANSACTIONS, FAUST) if other != engine]
    return *(_topic(name, *BOTH) for name in left), Acl(Resource.GROUP, application_id, (Operation.DELETE,))


def _agents(settings: KafkaSettings) -> tuple[Acl, ...]:
    topics = settings.topics
    lanes = Acl(Resource.GROUP, topics.lane_group(""), DESCRIBES, prefixed=True, optional=True)  # for the gate
    checks = Acl(Resource.TOPIC, topics.incidents, READS, optional=True)  # for a gate without a console
    return _topic(topics.ledger, *BOTH), _topic(topics.workflows, *READS), *_status(settings, *READS), lanes, checks


def _processor(settings: KafkaSettings, application_id: str, engine: str) -> tuple[Acl, ...]:
    topics = settings.topics
    transactional = (Acl(Resource.TRANSACTIONAL_ID, f"{application_id}-checkpoint-", WRITES, prefixed=True),)
    written = [topics.workflows, topics.incidents, topics.ledger_dead_letters]
    for lane in settings.lanes:
        written += [topics.undo(lane), topics.undo_dead_letters(lane)]
    return (
        _topic(topics.ledger, *CHECKS_AND_BOTH),
        _topic(topics.changelog(engine), *CHECKS_AND_BOTH),
        # At startup, a processor checks which engine last processed the ledger.
        *(_topic(topics.changelog(other), Operation.DESCRIBE) for other in (TRANSACTIONS, FAUST) if other != engine),
        *(_topic(name, *CHECKS_AND_WRITES) for name in written),
        Acl(Resource.TOPIC, topics.incidents, READS, optional=True),  # to delete the expired ones
        *_status(settings, *WRITES),
        Acl(Resource.GROUP, application_id, READS),
        *(transactional if engine == TRANSACTIONS else ()),
    )


def _compensator(settings: KafkaSettings, lanes: Sequence[str]) -> tuple[Acl, ...]:
    topics = settings.topics
    rights = [_topic(topics.ledger, *CHECKS_AND_BOTH)]
    for lane in lanes:
        rights += [
            _topic(topics.undo(lane), *CHECKS_AND_READS),
            _topic(topics.undo_dead_letters(lane), *CHECKS_AND_WRITES),
            Acl(Resource.GROUP, topics.lane_group(lane), READS),
        ]
    return tuple(rights)


def _notifier(settings: KafkaSettings) -> tuple[Acl, ...]:
    topics = settings.topics
    return (
        _topic(topics.incidents, *CHECKS_AND_READS),
        _topic(topics.pages, *CHECKS_AND_BOTH),
        Acl(Resource.GROUP, topics.sink_group(""), READS, prefixed=True),
    )


def _console(settings: KafkaSettings, engine: str) -> tuple[Acl, ...]:
    """Return the console's ACLs. It never reads lanes, changelogs or pages, but `topics check` describes them."""
    topics = settings.topics
    only_checked = {topics.changelog(), topics.changelog(engine), topics.pages, *map(topics.undo, settings.lanes)}
    checks = (Operation.DESCRIBE, Operation.DESCRIBE_CONFIGS)
    required = (
        _topic(topic.name, *(checks if topic.name in only_checked else CHECKS_AND_READS))
        for topic in topics.specifications(engine=engine)
    )
    return *required, *_status(settings, *DESCRIBES), _audit(settings, *CHECKS_AND_READS)


def _web_console(settings: KafkaSettings, application_id: str) -> tuple[Acl, ...]:
    """Return the ACLs of `amends console`. It describes lanes and consumer groups to show their members and lag."""
    topics = settings.topics
    rights = [
        _topic(topics.ledger, *BOTH),
        *(_topic(name, *READS) for name in (topics.workflows, topics.incidents, topics.ledger_dead_letters)),
        _audit(settings, *BOTH),
        Acl(Resource.GROUP, application_id, DESCRIBES),
        Acl(Resource.GROUP, console_group(settings, ""), READS, prefixed=True, optional=True),  # only with PostgreSQL
    ]
    for lane in settings.lanes:
        rights += [
            _topic(topics.undo(lane), *DESCRIBES),
            _topic(topics.undo_dead_letters(lane), *READS),
            Acl(Resource.GROUP, topics.lane_group(lane), DESCRIBES),
        ]
    return tuple(rights)


def _merge(*acls: Acl) -> tuple[Acl, ...]:
    """Return one ACL for each resource, with all of its operations."""
    merged: dict[tuple[Resource, str, bool], Acl] = {}
    for acl in acls:
        key = acl.resource, acl.name, acl.prefixed
        earlier = merged.get(key, acl)
        operations = tuple(dict.fromkeys(earlier.operations + acl.operations))
        merged[key] = replace(acl, operations=operations, optional=earlier.optional and acl.optional)
    return tuple(merged.values())


def _topic(name: str, *operations: Operation) -> Acl:
    return Acl(Resource.TOPIC, name, operations)


def _status(settings: KafkaSettings, *operations: Operation) -> tuple[Acl, ...]:
    """Return the ACL on the status topic, unless the settings turn that topic off."""
    return (Acl(Resource.TOPIC, settings.topics.status, operations, optional=True),) if settings.wanted_shards else ()


def _audit(settings: KafkaSettings, *operations: Operation) -> Acl:
    return Acl(Resource.TOPIC, settings.topics.audit, operations, optional=True)


def checked_topics(rights: Sequence[Acl]) -> frozenset[str]:
    """Return the topics whose configuration these ACLs allow a component to read, and which it therefore checks."""
    looked_at = (right for right in rights if Operation.DESCRIBE_CONFIGS in right.operations)
    return frozenset(right.name for right in looked_at if right.resource is Resource.TOPIC)
