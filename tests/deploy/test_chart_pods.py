"""Every pod takes the values that a platform team sets."""

import pytest
from tests.deploy.rendered import environment
from tests.deploy.values import merged

SCHEDULING = {"nodeSelector": {"pool": "a"}, "tolerations": [{"operator": "Exists"}], "priorityClassName": "high"}
BASE = {"kafka": {"bootstrapServers": "kafka:9092", "otherLanes": ["pay"]}}
LOGIN = {"tokensSecret": {"name": "tokens"}}


def own_values(name):
    return {
        **SCHEDULING,
        "serviceAccountName": name,
        "podLabels": {"team": name},
        "podAnnotations": {"owner": name},
        "extraVolumes": [{"name": "files", "configMap": {"name": name}}],
        "extraVolumeMounts": [{"name": "files", "mountPath": f"/etc/{name}"}],
    }


CUSTOMIZED = {
    **BASE,
    "topics": own_values("topics"),
    "processors": own_values("processor"),
    "compensators": {"pay": {**own_values("compensator"), "modules": ["shop"]}},
    "console": {**own_values("console"), **LOGIN},
    "notifier": {**own_values("notifier"), "secrets": {"slack_url": {"name": "slack", "key": "url"}}},
    "gateway": {**own_values("gateway"), "tokenSecret": {"name": "token"}},
}


def test_each_pod_has_its_own_account_volumes_labels_and_scheduling(helm):
    pods = helm.template(CUSTOMIZED).pods()
    assert len(pods) == 6
    for _, pod in pods:
        (container,) = pod["spec"]["containers"]
        name = container["name"]
        assert pod["spec"]["serviceAccountName"] == name
        assert pod["metadata"]["labels"]["team"] == pod["metadata"]["annotations"]["owner"] == name
        assert {key: pod["spec"][key] for key in SCHEDULING} == SCHEDULING
        assert own_values(name)["extraVolumes"][0] in pod["spec"]["volumes"]
        assert own_values(name)["extraVolumeMounts"][0] in container["volumeMounts"]


@pytest.mark.parametrize("create", ["hook", "job"])
def test_the_topics_job_has_an_annotated_account_that_exists_when_it_runs(helm, create):
    made = helm.template({**BASE, "topics": {"create": create}, "serviceAccount": {"annotations": {"role": "kafka"}}})
    (job,) = made.of("Job")
    accounts = {each["metadata"]["name"]: each["metadata"]["annotations"] for each in made.of("ServiceAccount")}
    annotations = accounts[job["spec"]["template"]["spec"]["serviceAccountName"]]
    assert annotations["role"] == "kafka"
    assert annotations.get("helm.sh/hook") == job["metadata"].get("annotations", {}).get("helm.sh/hook")


@pytest.mark.parametrize("extra", [[], [{"name": "AMENDS_PROCESSOR__GRACE_MS", "value": "7200000"}]])
def test_the_console_gets_the_grace_period_of_the_processors_once(helm, extra):
    values = {**BASE, "processors": {"settings": {"grace_ms": 7_200_000}}, "console": {**LOGIN, "extraEnv": extra}}
    (console,) = (each for _, each in helm.template(values).containers() if each["name"] == "console")
    assert environment(console)["AMENDS_PROCESSOR__GRACE_MS"] == "7200000"
    assert len(environment(console)) == len(console["env"])


def test_a_variable_that_overrides_one_of_the_charts_is_listed_once(helm):
    override = [{"name": "AMENDS_KAFKA__BOOTSTRAP_SERVERS", "value": "other:9092"}]
    values = {name: {"extraEnv": override} for name in ("topics", "processors", "console", "notifier", "gateway")}
    values["compensators"] = {"pay": {"env": override, "settings": {"redis_check": "trust"}}}
    containers = [each for _, each in helm.template(merged(CUSTOMIZED, values)).containers()]
    assert len(containers) == 6
    for container in containers:
        assert environment(container)["AMENDS_KAFKA__BOOTSTRAP_SERVERS"] == "other:9092"
        assert len(environment(container)) == len(container["env"])


def test_a_variable_can_build_on_the_charts_value(helm):
    override = {"name": "AMENDS_PROCESSOR__INSTANCE_ID", "value": "eu-$(AMENDS_PROCESSOR__INSTANCE_ID)\n"}
    made = helm.template({**BASE, "processors": {"extraEnv": [override]}})
    first, last = (each for _, own in made.containers() for each in own["env"] if each["name"] == override["name"])
    assert ("valueFrom" in first, last) == (True, override)
