"""Follows docs/operations/production.md on a real Kafka, and then the drill of on-call.md on that installation."""

from __future__ import annotations

import os
import re
import shlex
import signal
import subprocess
import sys
from pathlib import Path

from tests.architecture.source_roots import ROOT
from tests.support.kafka_helpers import eventually

from amends.kafka.admin.cleanup import delete_topics
from amends.kafka.settings import KafkaSettings
from amends.local.supervision.child_process import free_port

PRODUCTION = (ROOT / "docs" / "operations" / "production.md").read_text("utf-8")
ON_CALL = (ROOT / "docs" / "operations" / "on-call.md").read_text("utf-8")
DEADLINE_S = 180
SHOP = """
from pathlib import Path
from amends.producers import workflow
from amends.tools import compensable

@compensable("payments.charge")
def charge(order: str) -> str:
    Path(order).touch()
    return order

@charge.undo(arguments={"order": "output"})
def refund(order: str) -> None: Path(order).rename("refunded")

if __name__ == "__main__":
    with workflow("order-1") as order:
        charge("charged")
        order.fail("out of stock")
"""


def blocks(page: str, language: str) -> list[str]:
    return re.findall(rf"^```{language}\n(.*?)^```$", page, re.DOTALL | re.MULTILINE)


def typed(page: str, start: str) -> str:
    """Return the page's first command that starts with this text."""
    return re.search(rf"^\$ ({re.escape(start)}.*)$", page, re.MULTILINE)[1]


def save_settings(path: Path, block: str, **values: object) -> None:
    """Save a block of settings with the reader's own values."""
    settings = dict(line.split("=", 1) for line in block.splitlines())
    settings |= {f"AMENDS_{name}": value for name, value in values.items()}
    path.write_text("".join(f"{name}={value}\n" for name, value in settings.items()))


class Terminal:
    def __init__(self, folder: Path, *setup: str) -> None:
        self.folder, self.setup = folder, setup
        self.env = {name: value for name, value in os.environ.items() if not name.startswith("AMENDS_")}
        self.env |= {"PATH": f"{Path(sys.executable).parent}{os.pathsep}{os.environ['PATH']}", "NO_PROXY": "127.0.0.1"}

    def start(self, command: str, output: object = subprocess.PIPE) -> subprocess.Popen[str]:
        script = "; ".join([*self.setup, f"exec {command}"])
        return subprocess.Popen(script, shell=True, cwd=self.folder, env=self.env, stdout=output, text=True)

    def run(self, command: str) -> str:
        with self.start(command) as process:
            output = process.stdout.read()
        assert process.returncode == 0, f"{command}\n{output}"
        return output


def test_the_installation_undoes_a_call_and_its_operator_decides_the_drill(tmp_path, kafka, topic_prefix, request):
    cluster = KafkaSettings(bootstrap_servers=kafka.bootstrap_servers, topic_prefix=topic_prefix)
    request.addfinalizer(lambda: delete_topics(cluster))
    console_port, health_port = free_port(), free_port()
    shared, private = blocks(PRODUCTION, "sh")
    save_settings(
        tmp_path / "shared.env",
        shared,
        KAFKA__BOOTSTRAP_SERVERS=kafka.bootstrap_servers,
        KAFKA__LANES="payments",
        KAFKA__REPLICATION_FACTOR=1,
        KAFKA__PARTITIONS=1,
        KAFKA__TOPIC_PREFIX=topic_prefix,
        PROCESSOR__APPLICATION_ID=topic_prefix,
    )
    save_settings(
        tmp_path / "serve.env", private, NOTIFIER__SLACK_URL="", CONSOLE__PORT=console_port, COMPENSATOR__PROCESSES=1
    )
    (tmp_path / "shop.py").write_text(SHOP)
    (tmp_path / "drill.py").write_text(*blocks(ON_CALL, "python"))
    agent = Terminal(tmp_path, typed(PRODUCTION, "set -a; . ./shared.env"))
    server = Terminal(tmp_path, *agent.setup, typed(PRODUCTION, "set -a; . ./serve.env"))

    agent.run(typed(PRODUCTION, "amends topics create"))
    agent.run(typed(PRODUCTION, "amends keys init"))
    token = server.run(typed(PRODUCTION, "amends tokens create")).strip()
    address = f"AMENDS_CONSOLE__URL=http://127.0.0.1:{console_port}"
    operator = Terminal(tmp_path, f"export {address} AMENDS_CONSOLE__TOKEN={shlex.quote(token)}")

    with server.start(f"{typed(PRODUCTION, 'amends serve')} --health-port {health_port}", None) as serve:
        try:
            agent.run(typed(PRODUCTION, "curl").replace("8471", str(health_port)))
            assert re.search(r"^ok +signing", agent.run(typed(PRODUCTION, "amends doctor")), re.MULTILINE)
            Terminal(tmp_path, *agent.setup, typed(PRODUCTION, "export AMENDS_PRODUCER")).run("python shop.py")
            eventually((tmp_path / "refunded").exists, DEADLINE_S)
            eventually(lambda: "shopper" in operator.run("amends workflows list"), DEADLINE_S)

            agent.run("python drill.py")
            listing = typed(ON_CALL, "amends incidents list")
            eventually(lambda: "irreversible" in operator.run(listing), DEADLINE_S)
            incident = re.search(r"^(\w+) +irreversible", operator.run(listing), re.MULTILINE)[1]
            for verb, option in [("acknowledge", ""), ("show", ""), ("resolve", " --yes")]:
                operator.run(typed(ON_CALL, f"amends incidents {verb}").replace(" ID", f" {incident}") + option)
            eventually(lambda: "no open incidents" in operator.run(listing), DEADLINE_S)
        finally:
            serve.send_signal(signal.SIGTERM)
