"""The chart runs the console only with a login, and gives the signing key to the console alone."""

import kubernetes_validate
import pytest
from tests.deploy.rendered import environment

from amends.console.notifier.settings import NotifierSettings
from amends.console.settings import ConsoleSettings
from amends.kafka.settings import load_settings

BASE = {
    "kafka": {"bootstrapServers": "kafka-1:9092"},
    "redis": {"url": "redis://redis:6379/0"},
    "compensators": {"payments": {"modules": ["shop.payments"]}},
}
OIDC = {
    "settings": {
        "public_url": "https://amends.example.com",
        "oidc_issuer": "https://login.example.com",
        "oidc_client_id": "amends",
        "allowed_hosts": "ops.internal",
    },
    "secrets": {"oidc_client_secret": {"name": "oidc", "key": "secret"}},
}
LOGINS = {
    "oidc": OIDC,
    "proxy": {"settings": {"proxy_user_header": "X-User", "proxy_addresses": "10.0.0.0/8", "default_role": "viewer"}},
    "tokens": {"tokensSecret": {"name": "tokens"}, "existingClaim": "console-data"},
    "generated": {"settings": {"generate_login_token": True}},
}
SIGNING = {"trustSecret": {"name": "trust"}, "keySecret": {"name": "key"}}
NOTIFIER = {"secrets": {"pagerduty_routing_key": {"name": "paging", "key": "key"}}}


def containers(made):
    return {container["name"]: container for _, container in made.containers()}


@pytest.mark.parametrize(
    "console", [{}, {"settings": {"public_url": "https://a.example", "generate_login_token": False}}]
)
def test_without_a_login_there_is_no_console(helm, console):
    made = helm.template({**BASE, "console": console, "podMonitor": {"enabled": True}})
    assert not [found for found in made.all if "console" in found["metadata"]["name"]]


@pytest.mark.parametrize("login", LOGINS)
def test_with_a_login_the_console_accepts_its_settings_and_its_service_finds_it(helm, login):
    made = helm.template({**BASE, "console": LOGINS[login], "networkPolicy": {"enabled": True}})
    objects = {found["kind"]: found for found in made.all if found["metadata"]["name"] == "try-amends-console"}
    assert set(objects) == {"Deployment", "Service", "NetworkPolicy"}
    for found in objects.values():
        kubernetes_validate.validate(found, "1.37", strict=True)
    container, pod = containers(made)["console"], objects["Deployment"]["spec"]["template"]
    settings = load_settings(ConsoleSettings, "console", environment(container))
    assert settings.has_login
    assert "try-amends-console.there.svc" in settings.allowed_hosts
    assert objects["Service"]["spec"]["selector"].items() <= pod["metadata"]["labels"].items()
    assert container["ports"] == [
        {"name": objects["Service"]["spec"]["ports"][0]["targetPort"], "containerPort": settings.port}
    ]
    assert str(settings.database.parent) in {mount["mountPath"] for mount in container["volumeMounts"]}
    assert {mount["name"] for mount in container["volumeMounts"]} == {
        volume["name"] for volume in pod["spec"]["volumes"]
    }
    assert container["readinessProbe"]["httpGet"]["path"] == "/livez", "it must stay reachable without Kafka"
    assert container["securityContext"]["readOnlyRootFilesystem"] is True


def test_replicas_share_a_database_from_a_secret_and_are_replaced_one_by_one(helm):
    made = helm.template({**BASE, "console": {**OIDC, "replicas": 3, "databaseSecret": {"name": "console-db"}}})
    objects = {found["kind"]: found for found in made.all if found["metadata"]["name"] == "try-amends-console"}
    for found in objects.values():
        kubernetes_validate.validate(found, "1.37", strict=True)
    spec, container = objects["Deployment"]["spec"], containers(made)["console"]
    assert (spec["replicas"], spec["strategy"]["rollingUpdate"]["maxUnavailable"]) == (3, 0)
    assert environment(container)["AMENDS_CONSOLE__DATABASE"] == "secret console-db url"
    volumes = spec["template"]["spec"]["volumes"]
    assert [each["name"] for each in (*volumes, *container["volumeMounts"])] == ["tmp", "tmp"]
    assert objects["PodDisruptionBudget"]["spec"]["selector"] == spec["selector"]


def test_a_replica_can_write_its_generated_token(helm):
    made = helm.template({**BASE, "console": {**LOGINS["generated"], "databaseSecret": {"name": "console-db"}}})
    (deployment,) = (found for found in made.of("Deployment") if "console" in found["metadata"]["name"])
    (mount,) = (each for each in containers(made)["console"]["volumeMounts"] if each["mountPath"] == "/app/.amends")
    assert {"name": mount["name"], "emptyDir": {}} in deployment["spec"]["template"]["spec"]["volumes"]


def test_the_values_of_an_older_chart_give_one_console_on_sqlite(helm):
    made = helm.template({**BASE, "console": {**OIDC, "replicas": None, "databaseSecret": None}})
    (spec,) = (found["spec"] for found in made.of("Deployment") if "console" in found["metadata"]["name"])
    assert (spec["replicas"], spec["strategy"]) == (1, {"type": "Recreate"})


def test_every_service_verifies_and_only_the_console_signs(helm):
    made = helm.template({**BASE, "console": OIDC, "signing": SIGNING, "notifier": NOTIFIER})
    found = containers(made)

    def having(variable, mount):
        told = {name for name, container in found.items() if variable in environment(container)}
        assert told == {name for name, each in found.items() if mount in {m["name"] for m in each["volumeMounts"]}}
        return told

    assert having("AMENDS_SIGNING__TRUST_FILE", "signing-trust") == {"processor", "compensator", "notifier", "console"}
    assert having("AMENDS_SIGNING__KEY_FILE", "signing-key") == {"console"}


def test_pages_link_to_the_console(helm):
    found = containers(helm.template({**BASE, "console": OIDC, "notifier": NOTIFIER}))
    given = environment(found["notifier"]) | {"AMENDS_NOTIFIER__PAGERDUTY_ROUTING_KEY": "0123abcd" * 4}
    assert load_settings(NotifierSettings, "notifier", given).console_url == "https://amends.example.com"
    assert "ops.internal" in load_settings(ConsoleSettings, "console", environment(found["console"])).allowed_hosts


def test_prometheus_gets_a_token_for_the_console(helm):
    monitor = {"enabled": True, "consoleTokenSecret": {"name": "metrics"}}
    _, own = helm.template({**BASE, "console": OIDC, "podMonitor": monitor}).of("PodMonitor")
    assert own["spec"]["podMetricsEndpoints"][0]["authorization"] == {
        "credentials": {"name": "metrics", "key": "token"}
    }


@pytest.mark.parametrize(
    ("values", "message"),
    [
        ({"console": OIDC, "signing": {"trustSecret": {"name": "trust"}}}, "signing.keySecret is required"),
        ({"console": OIDC, "podMonitor": {"enabled": True}}, "podMonitor.consoleTokenSecret"),
        ({"console": {**OIDC, "replicas": 2}}, "only one process can use a SQLite file"),
        ({"console": {**OIDC, "databaseSecret": {"name": "db"}, "existingClaim": "data"}}, "remove one"),
        ({"console": {"settings": {"oidc_client_secret": "plain"}}}, "oidc_client_secret"),
    ],
)
def test_a_console_that_could_not_work_is_refused(helm, values, message):
    assert message in helm.refusal({**BASE, **values})
