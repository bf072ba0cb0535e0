"""How a Faust worker is set up, and how it shuts down."""

from __future__ import annotations

import subprocess
import sys

import pytest

pytestmark = pytest.mark.slow

STARTED_WHEN_THE_BROKER_HAD_GONE = """
from amends.kafka.settings import KafkaSettings
from amends.processors.engines.faust.worker import make_app
from amends.processors.state_machine.partition import Partition
from amends.processors.settings import ProcessorSettings
from amends.processors.model.config import PartitionConfig

settings = ProcessorSettings(engine="faust")
app = make_app(KafkaSettings(bootstrap_servers="127.0.0.1:9"), settings, lambda n: Partition(n, PartitionConfig()))
app.Worker(loglevel="ERROR").execute_from_commandline()
"""


def test_a_broker_outage_while_faust_starts_is_retryable() -> None:
    """Found by chaos: the broker had answered when it was looked for, and was away when Faust's client came."""
    ended = subprocess.run(
        [sys.executable, "-c", STARTED_WHEN_THE_BROKER_HAD_GONE], capture_output=True, text=True, timeout=60
    )
    assert ended.returncode == 75, ended.stderr
    assert "amends processor: Faust stopped: KafkaConnectionError" in ended.stderr


TOPICS_WITH_ACKS = """
from amends.kafka.settings import KafkaSettings
from amends.processors.engines.faust.worker import AGENT, TABLE, make_app
from amends.processors.settings import ProcessorSettings

app = make_app(KafkaSettings(), ProcessorSettings(engine="faust"), None)
print(app.agents[AGENT].channel.acks, app.tables[TABLE].changelog_topic.acks)
"""


def test_faust_expects_acknowledgements_for_the_ledger_but_not_for_the_changelog() -> None:
    """Otherwise a healthy worker logs after five minutes that it has stopped processing the changelog."""
    ended = subprocess.run([sys.executable, "-c", TOPICS_WITH_ACKS], capture_output=True, text=True, timeout=60)
    assert ended.stdout.split() == ["True", "False"], ended.stderr
