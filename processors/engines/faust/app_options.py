"""Translate amends settings into Faust settings. All that the guarantees depend on are set here.

amends ignores Faust's environment variables, such as `PROCESSING_GUARANTEE` and `WEB_BIND`. The app has one agent with
concurrency 1, because with more, offsets would be committed past events that were not applied. It acknowledges events
after each checkpoint, because Faust commits on a timer, even past a changelog write that the broker rejected. It uses
no `@app.timer`, which would run in every worker, and no `group_by`, because the ledger is already keyed by workflow.

Processing is at least once, with no standby replicas and no local store, and Faust creates no topics.
`processors/engines/faust/app_options.py` lists every setting, with the reasons.
"""

from __future__ import annotations

from typing import Any

from amends.kafka.settings import KafkaSettings
from amends.processors.engines.faust.credentials import build_faust_credentials, check_options_supported
from amends.processors.engines.faust.table import StateTable
from amends.processors.settings import ProcessorSettings

RECORD_BYTES_MAX = 1_048_588
"""The changelog's `max.message.bytes`. With Faust's smaller default, a large value would cause a crash loop."""
BATCH_BYTES = 262_144
LINGER_MS = 5
"""Without a short linger, Faust's client sends a request for nearly every record. It writes only the changelog;
latency-sensitive commands and status records use the amends publisher.
"""
COMMIT_MS = 1_000
REBALANCE_S = 60.0
"""How long the group waits for a member to release its partitions. The final checkpoint takes at most 5 s."""
REQUEST_S = 90.0
"""Must exceed `REBALANCE_S`, because a join request is answered only when all members have joined."""
POLL_GAP_MAX_S = 1_000.0
SLOW_S = 300.0
"""Without progress, Faust warns after `SLOW_S` and leaves the group after `POLL_GAP_MAX_S`. By default the watchdog
fires before either.
"""
BUFFERED_MAX = 4_096
"""Maximum number of fetched events buffered per partition. A larger buffer does not increase throughput."""


def heartbeat_ms(settings: ProcessorSettings) -> int:
    """Return the consumer's heartbeat interval. Faust's default suits sessions of a minute."""
    return settings.session_timeout_ms // 3


def app_options(kafka: KafkaSettings, settings: ProcessorSettings) -> dict[str, Any]:
    """Return the arguments for `faust.App`, except its id.

    Raises:
        OptionRefusedError: Faust's client does not support one of the Kafka options.
    """
    check_options_supported(kafka.options)
    return {
        # Faust lets environment variables override these arguments, which could enable exactly-once or a public web
        # server.
        "env": {},
        "broker": ";".join(
            f"kafka://{server.strip().rpartition('://')[2]}" for server in kafka.bootstrap_servers.split(",")
        ),
        "broker_client_id": kafka.options.get("client.id", "amends"),
        "broker_credentials": build_faust_credentials(kafka.options),
        # With Faust's default, a dead worker's partitions would wait a minute.
        "broker_session_timeout": settings.session_timeout_ms / 1000,
        "broker_heartbeat_interval": heartbeat_ms(settings) / 1000,
        # Committed offsets only show the lag. A worker resumes at the offset in its state.
        "broker_commit_interval": COMMIT_MS / 1000,
        "broker_rebalance_timeout": REBALANCE_S,
        "broker_request_timeout": REQUEST_S,
        "broker_max_poll_interval": POLL_GAP_MAX_S,
        # A rebalance discards events that were fetched but not applied.
        "broker_max_poll_records": settings.facts_max,
        "consumer_auto_offset_reset": "earliest",
        "consumer_group_instance_id": settings.instance_id,
        # Checkpoints already keep state and offsets consistent. With exactly-once, a waking zombie would crash both
        # itself and its successor.
        "processing_guarantee": "at_least_once",
        # Waiting for buffers can hang a worker. It writes a last checkpoint instead.
        "stream_wait_empty": False,
        "stream_processing_timeout": SLOW_S,
        "stream_buffer_maxsize": BUFFERED_MAX,
        # State is restored from the changelog, so a worker needs no disk.
        "store": "memory://",
        "Table": StateTable,
        # Standby replicas do not speed up failover, and they cause lost and reordered events.
        "table_standby_replicas": 0,
        # Only `amends topics create` creates topics. Faust would create them with the wrong configuration.
        "topic_allow_declare": False,
        "topic_disable_leader": True,
        "topic_partitions": kafka.partitions,
        "topic_replication_factor": kafka.replication_factor,
        "producer_acks": -1,
        "producer_linger": LINGER_MS / 1000,
        "producer_max_batch_size": BATCH_BYTES,
        "producer_max_request_size": RECORD_BYTES_MAX,
        # This also bounds how long a record may be in flight. Faust's default is 20 minutes.
        "producer_request_timeout": settings.emission_deadline_ms / 1000,
        # Faust's web server has no authentication. `faust worker` starts it unless given --without-web, so bind it to
        # loopback and hide the tables.
        "web_enabled": False,
        "web_bind": "127.0.0.1",
        "web_host": "127.0.0.1",
        "web_tables_enabled": False,
        "worker_redirect_stdouts": False,
    }
