"""`AMENDS_KAFKA__EMBEDDED` is accepted, but switches no check off."""

import os
import subprocess
import sys

from tests.support.kafka_helpers import with_topics

from amends.local.supervision.components import environment

CHECK = """
from amends.kafka import KafkaSettings, check_topics, load_settings
load_settings(KafkaSettings, "kafka")
print(check_topics(load_settings(KafkaSettings, "kafka"), embedded=True))
"""


def test_it_warns_once_and_too_short_a_retention_is_still_found(kafka, redis_url, topic_prefix):
    settings = with_topics(kafka, topic_prefix)
    variables = os.environ | environment(settings, redis_url)
    variables |= {"AMENDS_KAFKA__EMBEDDED": "true", "AMENDS_KAFKA__LEDGER_RETENTION_MS": "90d"}
    done = subprocess.run([sys.executable, "-c", CHECK], env=variables, capture_output=True, text=True)
    assert "retention.ms" in done.stdout, done.stderr
    assert done.stderr.count("AMENDS_KAFKA__EMBEDDED is ignored") == 1
