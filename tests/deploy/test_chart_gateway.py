"""The chart runs the gateway only with a token from a Secret, and keeps each client on one replica."""

import json
import shutil

import kubernetes_validate
import pytest
import yaml
from tests.deploy.rendered import CHART, RELEASE, Objects, environment
from tests.deploy.values import DEFAULT, KUBERNETES, TLS, WATCHED, merged

from amends.gateway.settings import GatewaySettings
from amends.kafka.settings import load_settings
from amends.producers.settings import ProducerSettings

NAME = "try-amends-gateway"
ON = merged(DEFAULT, {"gateway": {"tokenSecret": {"name": "clients"}}})


def gateway_objects(made):
    """Return the gateway's objects by kind, after validating them."""
    objects = {found["kind"]: found for found in made.all if found["metadata"]["name"] == NAME}
    for found in objects.values():
        for version in KUBERNETES:
            kubernetes_validate.validate(json.loads(json.dumps(found)), version, strict=True)
    return objects


def container_of(made, name="gateway"):
    (found,) = (container for _, container in made.containers() if container["name"] == name)
    return found


def test_without_a_token_there_is_no_gateway(helm):
    assert not gateway_objects(helm.template(merged(DEFAULT, WATCHED, {"gateway": {"replicas": 3}})))


def test_the_gateway_accepts_its_settings_and_only_it_gets_the_token(helm):
    own = {"settings": {"runs_max": 500}, "producerSettings": {"call_max_ms": 1_800_000}}
    made = helm.template(merged(ON, {"gateway": own}))
    container = container_of(made)
    given = environment(container)
    assert (container["args"], given["AMENDS_GATEWAY__TOKEN"]) == (["gateway"], "secret clients token")
    settings = load_settings(GatewaySettings, "gateway", given | {"AMENDS_GATEWAY__TOKEN": "x" * 16})
    assert (settings.host, settings.runs_max) == ("::", 500)
    assert container["ports"] == [{"name": "health", "containerPort": settings.port}]
    assert load_settings(ProducerSettings, "producer", given).call_max_ms == 1_800_000
    assert [each for _, each in made.containers() if "AMENDS_GATEWAY__TOKEN" in environment(each)] == [container]


def test_a_client_stays_on_one_replica_and_replicas_stop_one_by_one(helm):
    objects = gateway_objects(helm.template(ON))
    spec, service = objects["Deployment"]["spec"], objects["Service"]["spec"]
    assert (service["sessionAffinity"], service["ports"][0]["targetPort"]) == ("ClientIP", "health")
    assert service["selector"] == spec["selector"]["matchLabels"]
    assert service["selector"].items() <= spec["template"]["metadata"]["labels"].items()
    assert (spec["replicas"], spec["strategy"]["rollingUpdate"]["maxUnavailable"]) == (2, 0)
    assert objects["PodDisruptionBudget"]["spec"] == {"maxUnavailable": 1, "selector": spec["selector"]}
    assert spec["template"]["spec"]["terminationGracePeriodSeconds"] > 15


def test_the_pod_is_probed_and_confined_like_a_compensators(helm):
    made = helm.template(ON)
    gateway, compensator = container_of(made), container_of(made, "compensator")
    for field in ("startupProbe", "livenessProbe", "securityContext"):
        assert gateway[field] == compensator[field]
    assert gateway["readinessProbe"]["httpGet"]["path"] == "/readyz", "/healthz fails while agents can still talk"
    first, second = (found["spec"]["template"]["spec"] for found in made.of("Deployment"))
    for field in ("securityContext", "automountServiceAccountToken", "enableServiceLinks"):
        assert first[field] == second[field]
    assert gateway["resources"]["limits"]["memory"]


def test_it_has_its_own_principal_and_mounts_only_what_an_agent_needs(helm):
    own = {"kafka": {"secretOptions": {"sasl.password": {"name": "kafka-agents", "key": "password"}}}}
    signing = {"trustSecret": {"name": "trust"}, "keySecret": {"name": "key"}}
    made = helm.template(merged(ON, TLS, {"gateway": own, "signing": signing}))
    container, pod = container_of(made), gateway_objects(made)["Deployment"]["spec"]["template"]["spec"]
    given = environment(container)
    assert given["AMENDS_KAFKA__SASL_PASSWORD"] == "secret kafka-agents password"
    read = {value.split("/")[3] for value in given.values() if value.startswith("/etc/amends/")}
    assert read == {"kafka-tls", "registry-tls", "signing-trust"}
    assert {each["name"] for each in container["volumeMounts"]} == {each["name"] for each in pod["volumes"]}
    assert {each["name"] for each in pod["volumes"]} == {"tmp", *read}


def test_it_is_scraped_and_has_its_own_network_policy(helm):
    agents, kafka = [{"podSelector": {"matchLabels": {"app": "shop"}}}], {"ports": [{"port": 9093}]}
    made = helm.template(merged(ON, WATCHED, {"networkPolicy": {"gatewayFrom": agents, "gatewayTo": [kafka]}}))
    policy = gateway_objects(made)["NetworkPolicy"]["spec"]
    assert policy["ingress"] == [{"ports": [{"port": "health", "protocol": "TCP"}], "from": agents}]
    assert policy["egress"][1:] == [kafka]
    (monitor,) = made.of("PodMonitor")
    assert "gateway" in monitor["spec"]["selector"]["matchExpressions"][0]["values"]


@pytest.mark.parametrize(
    ("values", "kinds"), [(DEFAULT, set()), (ON, {"Deployment", "PodDisruptionBudget", "Service", "NetworkPolicy"})]
)
def test_the_reused_values_of_an_older_chart_still_render(helm, tmp_path, values, kinds):
    chart = shutil.copytree(CHART, tmp_path / "amends")
    defaults = yaml.safe_load((chart / "values.yaml").read_text("utf-8"))
    del defaults["gateway"], defaults["networkPolicy"]["gatewayTo"], defaults["networkPolicy"]["gatewayFrom"]
    defaults["kafka"]["recordsOf"] = ""
    (chart / "values.yaml").write_text(yaml.safe_dump(defaults), "utf-8")
    done = helm.run("template", RELEASE, str(chart), values=merged(values, WATCHED))
    assert done.returncode == 0, done.stderr
    assert set(gateway_objects(Objects.parse(done.stdout))) == kinds


@pytest.mark.parametrize("setting", ["token", "token_file", "host", "port"])
def test_a_setting_that_the_chart_supplies_is_refused(helm, setting):
    assert setting in helm.refusal(merged(ON, {"gateway": {"settings": {setting: "x" * 16}}}))
