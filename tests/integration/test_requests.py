"""HTTP undos from a contract override file, run by a compensator that has settings but no tool module."""

from __future__ import annotations

from contextlib import suppress
from pathlib import Path

import pytest
from tests.support.kafka_helpers import eventually, settings_of
from tests.support.remote_services import DEADLINE_S, TOKEN, http_remote, mcp_remote, reply

from amends.kafka.admin.topics import check_topics, create_topics
from amends.local.servers.kafka import KafkaServer
from amends.local.supervision.components import ManagedProcesses, environment
from amends.producers import ProducerSettings, recorder, workflow
from amends.producers.execution.kafka_ledger import kafka_runtime
from amends.schemas.commands import Phase

OVERRIDES = """
tools:
  shop.pay:
    effect: compensable
    undo:
      http: {method: POST, url: "{base}/refunds", json: {of: "{output.id}"}, headers: {Idempotency-Key: "{key}"}}
      credentials: bank
      lease: 2m
  shop.order:
    effect: compensable
    undo: {mcp: {tool: cancel, arguments: {id: "{output.id}"}}, credentials: shop, lease: 2m}
"""


@pytest.mark.kafka
def test_a_compensator_without_modules_undoes_by_http_and_by_mcp(
    kafka: KafkaServer, topic_prefix: str, tmp_path: Path
) -> None:
    cluster = settings_of(kafka, topic_prefix, partitions=1).model_copy(update={"lanes": ("shop",)})
    create_topics(cluster)
    eventually(lambda: not check_topics(cluster))
    (tmp_path / "contracts.yaml").write_text(OVERRIDES)
    waits = dict.fromkeys(("lease_ms", "standing_within_ms", "write_within_ms"), DEADLINE_S * 1_000)
    told = ProducerSettings.model_validate({"overlay_file": tmp_path / "contracts.yaml", **waits})
    parts, runtime = ManagedProcesses(environment(cluster, ""), tmp_path), kafka_runtime(cluster, told)
    with http_remote() as bank, mcp_remote(tmp_path / "calls") as shop:
        bank.answers(reply(201, {}))
        connections = {"BANK__URL": bank.url, "BANK__TOKEN": TOKEN}
        connections |= {"SHOP__URL": f"{shop}/mcp", "SHOP__KIND": "mcp", "SHOP__TOKEN": TOKEN}
        variables = {f"AMENDS_COMPENSATOR__CONNECTIONS__{name}": value for name, value in connections.items()}
        try:
            parts.amends("processor", "processor")
            parts.amends("compensator", "compensator", "--lane", "shop", "--processes", "1", environment=variables)
            phases: list[Phase] = []
            runtime.ledger.follow("w", lambda status: phases.append(status.phase))
            with suppress(TimeoutError), workflow("w", runtime=runtime):
                for tool, id in (("shop.pay", "pay_1"), ("shop.order", 7)):
                    with recorder.step(tool) as step:
                        step.succeed({"id": id})
                raise TimeoutError
            eventually(lambda: Phase.COMPENSATED in phases or parts.dead(parts.running), DEADLINE_S)
            assert Phase.COMPENSATED in phases, [part.log_tail() for part in parts.running]
        finally:
            parts.stop()
            runtime.close()
    assert (tmp_path / "calls").read_text() == "cancel 7\n"
    (refund,) = bank.seen
    assert (refund.body, refund.headers["authorization"]) == (b'{"of": "pay_1"}', f"Bearer {TOKEN}")
    assert TOKEN not in (tmp_path / "compensator.log").read_text()
