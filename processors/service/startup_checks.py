"""Checks that run before a processor starts: ACLs, topics, schemas and the other engine's state."""

from __future__ import annotations

from amends.common.errors import SettingsWrong
from amends.kafka.access.acls import AclRole, required_acls
from amends.kafka.admin.topics import require_topics
from amends.kafka.errors import AccessRefused, KafkaFault, ReadTimedOut, TopicsWrong
from amends.kafka.schema_registry.lifecycle import open_schema_registry
from amends.kafka.settings import KafkaSettings
from amends.kafka.signing.check import require_same_cluster
from amends.processors.runtime.engine_switch import (
    RefoldLosesError,
    abandon_other_changelog,
    check_group_members,
    check_rebuild_is_lossless,
    check_state_is_current,
    require_other_changelog_readable,
)
from amends.processors.runtime.interfaces import EngineError, RightMissingError, SettingsRefusedError
from amends.processors.runtime.watchdog import end_process
from amends.processors.settings import ProcessorSettings
from amends.schemas.topics import FAUST, TRANSACTIONS

__all__ = ["BrokerAwayError", "RefoldLosesError", "TopicsRefusedError", "check_start", "learn_schemas"]


class TopicsRefusedError(EngineError):
    """Topics are missing or misconfigured. The message lists each problem."""

    _recorded_module = "amends.processors.start"  # the ledger records exception types by this path

    exit_code = 78


class BrokerAwayError(EngineError):
    """No broker answered at startup. A later restart may succeed."""

    _recorded_module = "amends.processors.start"  # the ledger records exception types by this path

    exit_code = 75


def learn_schemas(settings: ProcessorSettings) -> None:
    """Connect this process to the schema registry, if one is configured.

    An event whose schema is unavailable blocks processing for a limited time. It then counts as unreadable, which
    produces a dead letter and an incident. A processor that has never reached the schema registry exits instead,
    because it would dead-letter every event from third-party producers.

    Raises:
        SettingsWrong: A setting is invalid, or the schema registry's answer shows a configuration problem.
    """
    # Faust applies events in the loop that sends heartbeats, so it may block for only a third of the session.
    waits_max_ms = settings.session_timeout_ms // 3 if settings.engine == FAUST else settings.stall_ms // 2
    open_schema_registry(waits_max_ms=waits_max_ms, gives_up=end_process)


def _check_trust_file(kafka: KafkaSettings) -> None:
    try:
        require_same_cluster(kafka)
    except SettingsWrong as wrong:
        raise SettingsRefusedError(str(wrong)) from wrong


def check_start(
    kafka: KafkaSettings,
    *,
    rebuild: bool,
    accept_loss: bool = False,
    application_id: str = "amends-processor",
    engine: str = TRANSACTIONS,
) -> None:
    """Check that a processor may start. With `rebuild`, also mark the other engine's state as abandoned.

    Raises:
        RightMissingError: Kafka rejected the credentials, or an ACL is missing.
        TopicsRefusedError: Topics are missing, misconfigured or may not be described.
        ApplicationIdError: Processors of another ledger use this application id.
        TwoEnginesError: Processors of the other engine are running.
        OtherEngineError: The other engine processed this ledger last, and `rebuild` is false.
        RefoldLosesError: The rebuild would lose an open workflow, and `accept_loss` is false.
        SettingsRefusedError: The trust file belongs to another cluster.
        BrokerAwayError: No broker answered.
    """
    try:
        rights = required_acls(AclRole.PROCESSOR, kafka, application_id=application_id, engine=engine)
        require_topics(kafka, rights, engine)
        _check_trust_file(kafka)
        check_group_members(kafka, engine, application_id)
        if not rebuild:
            check_state_is_current(kafka, engine)
            return
        require_other_changelog_readable(kafka, engine, application_id)
        if not accept_loss:
            check_rebuild_is_lossless(kafka)
        abandon_other_changelog(kafka, engine, application_id)
    except TopicsWrong as wrong:
        raise TopicsRefusedError(str(wrong)) from wrong
    except AccessRefused as refused:
        raise RightMissingError(str(refused)) from refused
    except ReadTimedOut as late:
        raise BrokerAwayError(
            f"no answer from Kafka at {kafka.bootstrap_servers} (AMENDS_KAFKA__BOOTSTRAP_SERVERS): {late}"
        ) from late
    except KafkaFault as fault:  # the broker answered with an error
        raise TopicsRefusedError(f"Kafka at {kafka.bootstrap_servers}: {fault}") from fault
