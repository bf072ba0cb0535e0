"""Values reach the components as they were written."""

import pytest
from tests.deploy.rendered import environment

from amends.compensators.settings import CompensatorSettings
from amends.kafka import KafkaSettings
from amends.kafka.settings import load_settings

URL = "https://crm.example/api"


def values(lane, kafka=None, **more):
    kafka = {"bootstrapServers": "kafka-1:9092", **(kafka or {})}
    return {"kafka": kafka, "redis": {"url": "redis://redis:6379/0"}, "compensators": {"crm": lane}, **more}


def compensator(objects):
    (found,) = (container for _, container in objects.containers() if container["name"] == "compensator")
    return found


@pytest.mark.parametrize("number", [0, -1, 1_800_000, 2_592_000_001, 2**53 - 1, "9223372036854775807"])
def test_numbers_render_exactly(helm, number):
    lane = {"modules": ["crm"], "settings": {"some_ms": number}, "kafka": {"options": {"own.ms": number}}}
    env = environment(compensator(helm.template(values(lane, {"options": {"shared.ms": number}}))))
    names = ("AMENDS_KAFKA__SHARED_MS", "AMENDS_KAFKA__OWN_MS", "AMENDS_COMPENSATOR__SOME_MS")
    assert [env[name] for name in names] == [str(number)] * 3


def test_a_number_that_helm_rounds_is_refused(helm):
    assert "put it in quotes" in helm.refusal(values({"modules": ["crm"], "settings": {"some_ms": 2**53 + 1}}))


@pytest.mark.parametrize(
    "lane",
    [
        {"settings": {"connections__crm__url": URL}},
        {"env": [{"name": "AMENDS_COMPENSATOR__CONNECTIONS__CRM__URL", "value": URL}]},
    ],
)
def test_a_lane_with_only_connections_deploys(helm, lane):
    container = compensator(helm.template(values(lane)))
    assert container["args"] == ["compensator", "--lane", "crm"]
    assert load_settings(CompensatorSettings, "compensator", environment(container)).connections["crm"].url == URL


def test_connections_may_come_from_a_secret(helm):
    container = compensator(helm.template(values({"envFrom": [{"secretRef": {"name": "crm"}}]})))
    assert container["args"] == ["compensator", "--lane", "crm"]


def test_the_topic_check_and_the_health_address_can_be_set(helm):
    objects = helm.template(values({"modules": ["crm"]}, {"topicCheck": "trust"}, health={"host": "0.0.0.0"}))
    for _, container in objects.containers():
        assert load_settings(KafkaSettings, "kafka", environment(container)).topic_check == "trust"
    assert environment(compensator(objects))["AMENDS_COMPENSATOR__HEALTH_HOST"] == "0.0.0.0"
