"""Checks the compose file and the Dockerfile against the settings and security rules. Needs no Docker."""

from __future__ import annotations

import importlib
import re
import socket
import subprocess
import time
from collections.abc import Mapping
from typing import Any
from urllib.parse import urlsplit

import pytest
from tests.architecture.source_roots import ROOT, SOURCE_ROOTS
from tests.containers.compose_file import FILE, compose, is_ours, runs_on, services

from amends.common.config.loader import load_settings
from amends.common.errors import SettingsWrong
from amends.compensators.settings import CompensatorSettings
from amends.console.commands.config import sections
from amends.console.settings import ConsoleSettings
from amends.gateway.settings import USUAL_PORT, GatewaySettings
from amends.kafka.settings import KafkaSettings
from amends.local.scenarios.services import PAYMENTS, SHIPPING, WAREHOUSE
from amends.local.servers.kafka import KafkaServer
from amends.local.supervision.child_process import free_port
from amends.processors.settings import ProcessorSettings
from amends.tools.registry import HandlerRegistry

DOCKERFILE = (ROOT / "Dockerfile").read_text("utf-8")
STORY = {PAYMENTS, WAREHOUSE, SHIPPING}
SERVICES = sorted(services())
OURS = [name for name in SERVICES if is_ours(services()[name])]
LONG = [name for name in SERVICES if runs_on(services()[name])]
SECRET = re.compile(r"password|secret|token|credential|api[_-]?key|private", re.IGNORECASE)
SHELL = {
    "AMENDS_GATEWAY__TOKEN": "the-token-of-the-clients",
    "AMENDS_COMPENSATOR__CONNECTIONS__APP__URL": "https://shop.example/api/amends",
    "AMENDS_COMPENSATOR__CONNECTIONS__APP__TOKEN": "the-token-of-the-undo-route",
}
"""The variables that a user of the gateway exports."""


def environment(name: str, shell: Mapping[str, str] = SHELL) -> dict[str, str]:
    """Return the variables of a service. Compose takes one without a value from the shell, or else leaves it unset."""
    listed: dict[str, Any] = services()[name].get("environment", {})
    assert all(isinstance(value, str | None) for value in listed.values()), (
        f"{name}: quote each value that YAML does not read as a string"
    )
    given = {variable: shell.get(variable) if value is None else value for variable, value in listed.items()}
    return {variable: value for variable, value in given.items() if value is not None}


def command(name: str) -> list[str]:
    service = services()[name]
    return [*service.get("entrypoint", ["amends"]), *service.get("command", [])]


def parts(word: str) -> list[str]:
    return [name for name in OURS if command(name)[:2] == ["amends", word]]


@pytest.mark.parametrize("name", OURS)
def test_every_variable_of_a_service_is_a_known_setting(name: str) -> None:
    given = environment(name)
    unknown = {variable for variable in given if not variable.startswith("AMENDS_")} - STORY
    assert not unknown
    for section, model in sections().items():
        load_settings(model, section, given)  # rejects an unknown name or an invalid value


@pytest.mark.parametrize("name", OURS)
def test_every_amends_service_that_uses_kafka_names_the_broker(name: str) -> None:
    if command(name)[0] != "amends":
        return
    settings = load_settings(KafkaSettings, "kafka", environment(name))
    assert settings.bootstrap_servers == "kafka:19092"
    assert (
        f"PLAINTEXT://{settings.bootstrap_servers}" in services()["kafka"]["environment"]["KAFKA_ADVERTISED_LISTENERS"]
    )


def test_there_are_two_processors_and_two_compensators_each_with_a_name_of_its_own() -> None:
    by_default = [name for name in OURS if "profiles" not in services()[name]]
    processors = [name for name in parts("processor") if name in by_default]
    compensators = [name for name in parts("compensator") if name in by_default]
    assert (len(processors), len(compensators)) == (2, 2)
    named = [load_settings(ProcessorSettings, "processor", environment(n)).instance_id for n in parts("processor")]
    named += [
        load_settings(CompensatorSettings, "compensator", environment(n)).instance_id for n in parts("compensator")
    ]
    assert None not in named
    assert len(set(named)) == len(named)


@pytest.mark.parametrize("name", parts("compensator"))
def test_a_compensators_modules_exist_and_match_its_lanes(name: str) -> None:
    settings = load_settings(CompensatorSettings, "compensator", environment(name))
    kafka = load_settings(KafkaSettings, "kafka", environment(name))
    tools = HandlerRegistry()
    tools.load(list(settings.modules))
    assert settings.lanes
    assert set(settings.lanes) == set(tools.lanes) <= set(kafka.lanes)
    assert set(environment(name)) >= STORY


def test_the_console_starts_by_default_with_a_login_on_the_published_port() -> None:
    (name,) = parts("console")
    settings = load_settings(ConsoleSettings, "console", environment(name))
    assert "profiles" not in services()[name]
    assert f"cat {settings.database.with_suffix('.login-token')} " in (ROOT / "docker-compose.yml").read_text()
    assert services()[name]["ports"] == [f"127.0.0.1:{urlsplit(settings.public_url).port}:{settings.port}"]
    assert f":{settings.port}/healthz" in services()[name]["healthcheck"]["test"][-1]


def test_the_gateway_starts_only_with_its_profile_and_has_time_to_drain() -> None:
    (name,) = parts("gateway")
    service, settings = services()[name], load_settings(GatewaySettings, "gateway", environment(name))
    assert service["profiles"] == ["gateway"]
    assert (settings.host, settings.tokens) == ("0.0.0.0", [SHELL["AMENDS_GATEWAY__TOKEN"]])
    assert service["ports"] == [f"127.0.0.1:{USUAL_PORT}:{settings.port}"]
    assert f":{settings.port}/healthz" in service["healthcheck"]["test"][-1]
    assert int(service["stop_grace_period"].removesuffix("s")) > 15


def test_without_a_token_in_the_shell_the_gateway_says_what_to_set() -> None:
    with pytest.raises(SettingsWrong, match="set AMENDS_GATEWAY__TOKEN"):
        load_settings(GatewaySettings, "gateway", environment("gateway", shell={}))


@pytest.mark.parametrize("name", parts("compensator"))
def test_a_compensator_has_the_undo_route_only_if_the_shell_names_it(name: str) -> None:
    assert set(load_settings(CompensatorSettings, "compensator", environment(name)).connections) == {"app"}
    assert not load_settings(CompensatorSettings, "compensator", environment(name, shell={})).connections


def test_the_faust_engine_has_its_own_topics_and_application_id() -> None:
    faust = [name for name in parts("processor") if services()[name].get("profiles") == ["faust"]]
    others = [name for name in parts("processor") if name not in faust]
    assert len(faust) == 2
    assert {environment(name).get("AMENDS_PROCESSOR__ENGINE") for name in faust} == {"faust"}

    def whose(name: str) -> tuple[str, str]:
        settings = load_settings(ProcessorSettings, "processor", environment(name))
        return settings.application_id, load_settings(KafkaSettings, "kafka", environment(name)).topic_prefix

    assert not {part for name in faust for part in whose(name)} & {part for name in others for part in whose(name)}
    undone_under = {environment(n).get("AMENDS_COMPENSATOR__REGISTRY_PREFIX", "amends") for n in parts("compensator")}
    assert len(undone_under) == 2, "the two pipelines share one Redis, so each needs its own key prefix"


@pytest.mark.parametrize("name", parts("processor") + parts("compensator"))
def test_the_health_check_uses_the_health_port(name: str) -> None:
    section: Any = ProcessorSettings if name in parts("processor") else CompensatorSettings
    settings = load_settings(section, command(name)[1], environment(name))
    assert f"http://127.0.0.1:{settings.health_port}/healthz" in services()[name]["healthcheck"]["test"][-1]


@pytest.mark.parametrize("name", LONG)
def test_long_running_services_have_a_health_check_and_are_restarted(name: str) -> None:
    check = services()[name]["healthcheck"]
    assert check["test"][0] in {"CMD", "CMD-SHELL"}
    assert {"interval", "timeout", "retries", "start_period"} <= set(check)


def broker_is_healthy(address: str) -> bool:
    """Run the broker's health check against another address, with a short timeout."""
    kind, line = services()["kafka"]["healthcheck"]["test"]
    assert (kind, "java" in line, ".sh" in line) == ("CMD-SHELL", False, False), "the check must not start a JVM"
    line = line.replace("/dev/tcp/kafka/19092", f"/dev/tcp/{address.replace(':', '/')}").replace(
        "timeout 4", "timeout 1"
    )
    return subprocess.run(["/bin/sh", "-c", line], check=False, capture_output=True, timeout=30).returncode == 0


@pytest.mark.kafka
def test_a_broker_that_answers_is_healthy(kafka: KafkaServer) -> None:
    deadline = time.monotonic() + 30
    while not broker_is_healthy(kafka.bootstrap_servers):
        assert time.monotonic() < deadline, "the health check fails although the broker is running"


def test_a_silent_or_closed_port_is_unhealthy() -> None:
    with socket.create_server(("127.0.0.1", 0)) as silent:
        assert not broker_is_healthy(f"127.0.0.1:{silent.getsockname()[1]}")
    assert not broker_is_healthy(f"127.0.0.1:{free_port()}")


@pytest.mark.parametrize("name", SERVICES)
def test_every_other_service_is_a_job_or_an_operator_tool(name: str) -> None:
    service = services()[name]
    assert service["restart"] in {"unless-stopped", "on-failure", "no"}
    if service["restart"] == "on-failure":
        assert command(name) == ["amends", "topics", "create"]
    if service["restart"] == "no":
        assert service["profiles"] in (["tools"], ["tools-faust"])


@pytest.mark.parametrize("name", SERVICES)
def test_ports_are_published_only_on_loopback(name: str) -> None:
    for port in services()[name].get("ports", []):
        assert re.fullmatch(r"127\.0\.0\.1:\d+:\d+", str(port)), port
    assert "network_mode" not in services()[name]


@pytest.mark.parametrize("name", SERVICES)
def test_no_service_runs_as_root_or_can_gain_privileges(name: str) -> None:
    service = services()[name]
    assert service["cap_drop"] == ["ALL"]
    assert service["security_opt"] == ["no-new-privileges:true"]
    assert "privileged" not in service
    if is_ours(service):
        assert service["read_only"] is True
        assert "user" not in service, "the image sets the user"
    else:
        assert int(service["user"].partition(":")[0]) > 0


@pytest.mark.parametrize("name", SERVICES)
def test_only_kafka_and_redis_have_volumes_and_none_is_a_host_mount(name: str) -> None:
    kept = services()[name].get("volumes", [])
    assert all(re.fullmatch(r"[a-z]+:/[a-z/]+", volume) for volume in kept)
    assert bool(kept) == (name in {"kafka", "redis"})


def test_third_party_images_are_pinned_and_amends_images_are_built() -> None:
    for name, service in services().items():
        if is_ours(service):
            assert service["build"]["target"] in re.findall(r"^FROM .* AS (\w+)$", DOCKERFILE, re.MULTILINE), name
        else:
            assert re.fullmatch(r"[a-z/]+:\d+\.\d+\.\d+(-[a-z]+)?(@sha256:[0-9a-f]{64})?", service["image"]), name
    base = re.search(r"^ARG PYTHON=(\S+)$", DOCKERFILE, re.MULTILINE)
    assert base
    assert re.fullmatch(r"python:3\.\d+\.\d+-slim-[a-z]+", base[1])
    assert set(re.findall(r"^FROM (\S+)", DOCKERFILE, re.MULTILINE)) == {"${PYTHON}", "amends"}


def test_the_file_contains_no_secret() -> None:
    for name, service in services().items():
        for variable, value in environment(name, shell={}).items():
            assert not SECRET.search(variable), f"{name}: {variable}"
            assert "@" not in value or variable == "KAFKA_CONTROLLER_QUORUM_VOTERS", f"{name}: {variable}"
        assert "env_file" not in service
    assert "secrets" not in compose()


def test_every_dependency_exists_and_has_a_health_check_or_is_a_job() -> None:
    for name, service in services().items():
        for other, how in service.get("depends_on", {}).items():
            job = how["condition"] == "service_completed_successfully"
            assert job or "healthcheck" in services()[other], f"{name} waits for {other}"
            assert job == (services()[other]["restart"] == "on-failure")
            allowed = services()[other].get("profiles", service.get("profiles"))
            assert allowed == service.get("profiles"), f"{name} waits for {other}, which its profile does not start"


def test_redis_is_persistent_and_never_evicts() -> None:
    arguments = " ".join(services()["redis"]["command"])
    assert "--appendonly yes" in arguments
    assert "--maxmemory-policy noeviction" in arguments
    assert "--protected-mode no" in arguments, "protected mode would reject the other containers"


def test_each_service_of_the_example_app_is_an_existing_module() -> None:
    for name in OURS:
        words = command(name)
        if words[:2] == ["python", "-m"]:
            importlib.import_module(words[2])


def test_the_image_runs_amends_as_process_1_under_an_unprivileged_user() -> None:
    assert re.findall(r"^USER (.*)$", DOCKERFILE, re.MULTILINE)[0] == "10001:10001"
    assert re.findall(r"^USER (.*)$", DOCKERFILE, re.MULTILINE)[-1] == "10001:10001"
    assert re.findall(r"^ENTRYPOINT (.*)$", DOCKERFILE, re.MULTILINE) == ['["amends"]']
    last = DOCKERFILE[DOCKERFILE.index(" AS amends") :].partition("\nFROM ")[0]
    assert "apt-get" not in last
    assert "pip" not in re.sub(r"#.*|PIP_PYTHON\S*", "", last), "build tools belong in the first stage"


def test_the_image_has_every_extra_that_a_compensator_may_ask_for() -> None:
    (extras,) = re.findall(r"^ARG EXTRAS=(\S+)$", DOCKERFILE, re.MULTILINE)
    assert {"aws", "compensators", "encryption", "mcp", "web"} <= set(extras.split(","))


def test_the_build_context_holds_only_what_the_build_needs() -> None:
    lines = [line for line in (ROOT / ".dockerignore").read_text("utf-8").splitlines() if line[:1] not in {"#", ""}]
    assert lines[0] == "*"
    taken = {line[1:] for line in lines if line.startswith("!")}
    assert taken == {*SOURCE_ROOTS, "docs", "CHANGELOG.md", "LICENSE", "README.md", "constraints.txt", "pyproject.toml"}


def test_the_header_comment_names_existing_services_and_profiles() -> None:
    top = FILE.read_text("utf-8").partition("\nx-")[0]
    assert set(re.findall(r"run --rm (\w+)", top)) <= set(SERVICES)
    assert set(re.findall(r"--profile (\w+)", top)) <= {p for s in services().values() for p in s.get("profiles", [])}
