"""`amends serve` as a real process, judged by the files that undos write and by the pages that arrive."""

from __future__ import annotations

import contextlib
import os
import socket
import subprocess
import sys
from pathlib import Path

import httpx
import psutil
import pytest
from tests.console.deployment import read_login_token
from tests.support import pager
from tests.support.kafka_helpers import eventually, with_topics
from tests.support.processes import left_running, new_mark

from amends.console.cli.exit_codes import Stop
from amends.kafka.errors import SettingsWrong
from amends.local.serve.preparation import prepare
from amends.local.supervision.child_process import free_port

DEADLINE_S = 120
TOKEN = "the-token-of-the-gateway"
SHOP = """
import asyncio, pathlib, sys
from amends.producers import workflow
from amends.tools import compensable, irreversible

@compensable("default.charge")
def charge(order: str) -> None: ...

@charge.undo(arguments={"order": "input.order"}, lease="100s")
async def refund(order: str) -> None:
    pathlib.Path(f"began-{order}").touch()
    while pathlib.Path("hold").exists():
        await asyncio.sleep(0.05)
    with open("refunds", "a") as refunds:
        print(order, file=refunds)

@irreversible("default.mail")
def mail(order: str) -> None: ...

if __name__ == "__main__":
    for order in sys.argv[2:]:
        try:
            with workflow(order):
                globals()[sys.argv[1]](order)
                raise ZeroDivisionError
        except ZeroDivisionError:
            pass
"""


class Replica:
    def __init__(self, *arguments: str) -> None:
        self.port, self.mark = free_port(), new_mark()
        self.log = Path(f"{self.port}.log")
        command = [Path(sys.executable).with_name("amends"), "serve", *arguments, f"--health-port={self.port}"]
        env = {**os.environ, **self.mark, "AMENDS_CONSOLE__DATABASE": f"{self.port}.db"}
        with self.log.open("wb") as log:
            self.process = subprocess.Popen(command, env=env, stdout=log, stderr=log)

    def status(self, path: str) -> int | None:
        assert self.process.poll() is None, self.log.read_text()
        with contextlib.suppress(httpx.TransportError):
            return httpx.get(f"http://127.0.0.1:{self.port}/{path}", trust_env=False, verify=False).status_code

    def wait_until_healthy(self) -> None:
        while self.status("healthz") != 200:
            with contextlib.suppress(subprocess.TimeoutExpired):
                self.process.wait(0.3)

    def find_services(self, name: str) -> list[psutil.Process]:
        return [each for each in psutil.Process(self.process.pid).children() if name in each.cmdline()]

    def kill_service(self, name: str) -> None:
        [child] = self.find_services(name)
        child.kill()
        eventually(lambda: f"the {name} was killed by signal 9" in self.log.read_text())


@pytest.fixture
def start(kafka, topic_prefix, tmp_path, monkeypatch):
    monkeypatch.chdir(tmp_path)
    monkeypatch.setenv("AMENDS_CONFIG_FILE", "amends.toml")
    Path("shop.py").write_text(SHOP)
    Path("amends.toml").write_text(
        f'[kafka]\nbootstrap_servers = "{kafka.bootstrap_servers}"\ntopic_prefix = "{topic_prefix}"\n'
        f'partitions = 2\nreplication_factor = 1\n[processor]\napplication_id = "{topic_prefix}"\n'
        "[compensator]\nprocesses = 1\n[console]\nport = 0\n[notifier]\ngroup_wait_ms = 0\n"
    )
    replicas = []

    def start(*arguments):
        replicas.append(Replica(*arguments))
        return replicas[-1]

    yield start
    for replica in replicas:
        replica.process.kill()
        replica.process.wait()
        print(replica.log.read_text())
    assert [line for replica in replicas for line in left_running(replica.mark)] == []


def fail_after(tool: str, *orders: str) -> None:
    subprocess.run([sys.executable, "shop.py", tool, *orders], check=True, timeout=DEADLINE_S)


def open_task(port: int, token: str) -> httpx.Response:
    url, headers = f"http://127.0.0.1:{port}/v1/open", {"authorization": f"Bearer {token}"}
    request = {"run_id": "a-run-of-this-test", "tools": {}, "options": {"lease": "10m"}}
    return httpx.post(url, headers=headers, json=request, timeout=DEADLINE_S, trust_env=False, verify=False)


def refunds() -> list[str]:
    return sorted(Path("refunds").read_text().split()) if Path("refunds").exists() else []


def test_two_replicas_undo_once_through_crashes_and_a_drain(start, kafka, topic_prefix, monkeypatch):
    with_topics(kafka, topic_prefix, partitions=2)
    with pager.serving() as slack:
        unpaged = start("shop")
        monkeypatch.setenv("AMENDS_NOTIFIER__SLACK_URL", slack.url)
        monkeypatch.setenv("AMENDS_GATEWAY__TOKEN", TOKEN)
        monkeypatch.setenv("AMENDS_GATEWAY__PORT", str(gateway_port := free_port()))
        paged = start("shop")
        unpaged.wait_until_healthy()
        paged.wait_until_healthy()
        assert "NO PAGER" in unpaged.log.read_text()
        assert "NO PAGER" not in paged.log.read_text()
        assert not unpaged.find_services("gateway")
        assert read_login_token(unpaged.log) not in unpaged.log.read_text()
        assert open_task(gateway_port, "another-token-of-a-client").status_code == 401
        assert eventually(lambda: open_task(gateway_port, TOKEN).json().get("workflow_id"), interval_s=0.5)
        fail_after("charge", *"abcdef")
        eventually(lambda: refunds() == list("abcdef"), DEADLINE_S)

        unpaged.kill_service("processor")
        assert unpaged.process.wait(DEADLINE_S) == 137
        paged.kill_service("notifier")
        paged.kill_service("console")
        assert (paged.status("healthz"), paged.status("livez")) == (503, 200)
        fail_after("mail", "letter")
        eventually(lambda: "default.mail" in str(slack.taken()), DEADLINE_S)
        paged.wait_until_healthy()

        Path("hold").touch()
        fail_after("charge", "g")
        eventually(Path("began-g").exists, DEADLINE_S)
        paged.process.terminate()
        eventually(lambda: "stopped: " in paged.log.read_text())  # the processor's last line
        Path("hold").unlink()
        assert paged.process.wait(DEADLINE_S) == 0
    assert refunds() == list("abcdefg")


def test_a_missing_lane_ends_the_command_with_the_fix(start, kafka, topic_prefix):
    with_topics(kafka, topic_prefix, partitions=2)
    Path("shop.py").write_text(SHOP.replace("default.", "payments."))
    replica = start("shop")
    assert replica.process.wait(DEADLINE_S) == 2
    assert "AMENDS_KAFKA__LANES=default,payments" in replica.log.read_text()
    assert "amends topics create" in replica.log.read_text()


def test_missing_topics_are_reported_with_the_command_that_creates_them(start, kafka):
    with pytest.raises(Stop, match=f"`amends topics create --kafka {kafka.bootstrap_servers}`"):
        prepare(["shop"], [], kafka.bootstrap_servers)


def test_redis_is_used_only_if_it_is_configured(start, kafka, topic_prefix):
    with_topics(kafka, topic_prefix, partitions=2)
    assert prepare(["shop"], [], None)[0].environment["AMENDS_COMPENSATOR__REDIS_URL"] == ""
    file = Path("amends.toml")
    file.write_text(file.read_text().replace("[compensator]", '[compensator]\nredis_url = "unix:///nowhere"'))
    assert "AMENDS_COMPENSATOR__REDIS_URL" not in prepare(["shop"], [], None)[0].environment


@pytest.mark.parametrize(
    ("name", "value", "message"),
    [
        ("AMENDS_CONFIG_FILE", "", "needs the HOST:PORT of your Kafka"),
        ("AMENDS_CONSOLE__TOKENS_FILE", "tokens.json", "nobody could log in"),
        ("AMENDS_CONSOLE__PORT", "{taken}", "set AMENDS_CONSOLE__PORT"),
        ("AMENDS_NOTIFIER__SLAK_URL", "http://127.0.0.1:{taken}", "did you mean AMENDS_NOTIFIER__SLACK_URL"),
        ("AMENDS_NOTIFIER__APPROVAL_SLACK_URL", "http://127.0.0.1:{taken}", "only for escalations or approvals"),
    ],
)
def test_wrong_settings_are_rejected_before_any_service_starts(start, monkeypatch, name, value, message):
    with socket.create_server(("127.0.0.1", 0)) as taken:
        monkeypatch.setenv(name, value.format(taken=taken.getsockname()[1]))
        with pytest.raises(SettingsWrong, match=message):
            prepare(["shop"], [], None)
