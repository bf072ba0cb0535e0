"""A real processor and a restricted `amends compensator stripe github slack` undo the calls of the three SDKs."""

from contextlib import suppress

import pytest
import stripe
from tests.support.kafka_helpers import eventually, settings_of
from tests.support.remote_services import DEADLINE_S

from amends.integrations import intercept
from amends.kafka.admin.topics import check_topics, create_topics
from amends.local.supervision.components import ManagedProcesses, environment
from amends.producers import ProducerSettings, workflow
from amends.producers.execution.kafka_ledger import kafka_runtime

NAMES = ("stripe", "github", "slack")
SHORT_WAIT = {"tools": {"stripe.payment_intents.create": {"settles_in": "5s"}}}


@pytest.mark.kafka
def test_a_compensator_needs_only_the_names_and_connections(kafka, topic_prefix, tmp_path, vendor):
    cluster = settings_of(kafka, topic_prefix, partitions=1).model_copy(update={"lanes": NAMES})
    create_topics(cluster)
    eventually(lambda: not check_topics(cluster))
    shop, hub, slack = services = [vendor(name) for name in NAMES]
    variables = {"AMENDS_COMPENSATOR__ALLOWED_REQUESTS": ",".join(NAMES)}
    for each in services:
        prefix = f"AMENDS_COMPENSATOR__CONNECTIONS__{each.name.upper()}__"
        variables |= {f"{prefix}URL": each.front.url, f"{prefix}TOKEN": each.token}

    def look():
        return [each.state() for each in services]

    payment, before = shop.payment(confirm=True), look()
    waits = dict.fromkeys(("lease_ms", "standing_within_ms", "write_within_ms"), DEADLINE_S * 1_000)
    runtime = kafka_runtime(cluster, ProducerSettings.model_validate(waits))
    parts = ManagedProcesses(environment(cluster, ""), tmp_path)
    try:
        parts.amends("processor", "processor", environment={"AMENDS_PROCESSOR__APPLICATION_ID": topic_prefix})
        parts.amends("compensator", "compensator", *NAMES, "--processes", "1", environment=variables)
        hosts = {each.host: each.front.url for each in services}
        with (
            intercept(contracts=[*NAMES, SHORT_WAIT], hosts=hosts),
            suppress(stripe.APIConnectionError),
            workflow("w", runtime=runtime),
        ):
            hub.issue().create_comment("Paying")
            slack.message()
            shop.front.lose = "answer"
            shop.api.payment_intents.create(payment)
        eventually(lambda: look() == before or parts.dead(parts.running), DEADLINE_S, interval_s=0.5)
        assert look() == before, [part.log_tail() for part in parts.running]
        assert (len(hub.mock.issues), [each["amount"] for each in shop.all("refunds")]) == (1, [1250])
    finally:
        parts.stop()
        runtime.close()
