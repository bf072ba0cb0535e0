"""Runs the notifier: one consumer thread per sink, so that a slow sink does not delay the others.

One notifier is enough. With several, one sends each sink's pages and the others take over if it fails. The notifier
honours `HTTPS_PROXY`, `NO_PROXY` and `SSL_CERT_FILE`, but reaches a loopback address without a proxy. An `http://` URL
sends pages and secrets unencrypted.

- At startup the notifier reads all incidents and pages before it sends anything. It keeps the open incidents and the
  last 50,000 closed ones in memory.
- The notifier trusts a stale record from a replaced processor if compaction has left only that record. After
  compaction, a starting notifier may also resolve the page of a circuit breaker or a lane early.
- There is no Alertmanager sink and no routing of incidents by team.

Pages that 0.2.0 left open are not repeated and do not escalate. Each is resolved when its incident closes, except that
the last one of a cause stays open for all its incidents.
"""

from __future__ import annotations

import contextlib
import threading
from collections.abc import Iterator, Sequence
from concurrent.futures import ThreadPoolExecutor, wait

from amends.common.clock import monotonic_ms
from amends.console.notifier.consumer import SinkConsumer
from amends.console.notifier.health import check_notifier_health, render_notifier_metrics
from amends.console.notifier.sender import log
from amends.console.notifier.settings import NotifierSettings
from amends.console.notifier.sinks import Sink
from amends.kafka.access.acls import AclRole, required_acls
from amends.kafka.admin.topics import require_topics
from amends.kafka.monitoring.broker_check import BrokerHealthServer, BrokerMonitor, MetadataPing
from amends.kafka.produce.publisher import Publisher
from amends.kafka.settings import KafkaSettings


def serve(kafka: KafkaSettings, settings: NotifierSettings, sinks: Sequence[Sink], stop: threading.Event) -> None:
    """Send pages until `stop` is set. If one sink's consumer fails, all of them stop.

    Raises:
        KafkaFault: No broker answers at startup, or topics or ACLs are missing.
        SettingsWrong: The health port is in use.
    """

    def follow(follower: SinkConsumer) -> None:
        try:
            follower.run()
        finally:
            stop.set()

    require_topics(kafka, required_acls(AclRole.NOTIFIER, kafka))
    with Publisher(kafka) as publisher:
        followers = [SinkConsumer(kafka, settings, sink, publisher, stop) for sink in sinks]
        with _serve_health(kafka, settings, followers), ThreadPoolExecutor(len(followers), "amends-sink") as threads:
            try:
                running = [threads.submit(follow, each) for each in followers]
                while wait(running, timeout=0.5).not_done:
                    pass  # a signal that another thread has received is handled only when this one wakes
                for each in running:
                    each.result()
            finally:
                stop.set()  # otherwise an exception in this thread would leave the pool waiting forever


@contextlib.contextmanager
def _serve_health(
    kafka: KafkaSettings, settings: NotifierSettings, followers: Sequence[SinkConsumer]
) -> Iterator[None]:
    if settings.health_port is None:
        yield
        return
    server = BrokerHealthServer(
        BrokerMonitor(MetadataPing(kafka, kafka.topics.incidents)),
        lambda: check_notifier_health(followers, monotonic_ms(), settings.stall_ms),
        lambda: render_notifier_metrics([each.sender for each in followers]),
        host=settings.health_host,
        port=settings.health_port,
    ).start()
    log.info("/healthz and /metrics on http://%s:%d", settings.health_host, server.port)
    try:
        yield
    finally:
        server.stop()
