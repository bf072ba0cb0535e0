"""A whole installation on real servers: a processor, a compensator, the console and a payment service."""

from __future__ import annotations

import contextlib
import io
import json
import os
import re
import subprocess
import sys
import threading
import uuid
from collections.abc import Iterator
from dataclasses import dataclass, field
from pathlib import Path

import httpx
import pytest
from tests.console import shop as tools
from tests.console.shop import Shop
from tests.support.kafka_helpers import ROOT, eventually

from amends.console.cli.app import run
from amends.console.operations.read_topics import read_incidents
from amends.kafka.settings import KafkaSettings
from amends.local.supervision.child_process import free_port
from amends.producers import Runtime, workflow
from amends.schemas.commands import Incident, IncidentState
from amends.tools.errors import NotApproved

AMENDS = str(Path(sys.executable).with_name("amends"))
DEADLINE_S = 180


class AgentFailedError(Exception):
    """Fails a workflow."""


@contextlib.contextmanager
def component(arguments: list[str], env: dict[str, str], log: Path) -> Iterator[subprocess.Popen]:
    """Run an `amends` command in the background, and stop it with SIGTERM."""
    with log.open("ab") as output:
        process = subprocess.Popen([AMENDS, *arguments], cwd=ROOT, env=env, stdout=output, stderr=output)
    try:
        yield process
    finally:
        process.terminate()
        try:
            process.wait(30)
        except subprocess.TimeoutExpired:
            process.kill()
            process.wait()


@contextlib.contextmanager
def running_console(
    env: dict[str, str], directory: Path, ready: str = "/healthz", options: tuple[str, ...] = ("--development",)
) -> Iterator[str]:
    """Run `amends console` with its database and log in `directory`, and yield its URL once `ready` answers 200.

    With the default `options`, it has a login only if `env` configures one.
    """
    port, log = env.get("AMENDS_CONSOLE__PORT") or str(free_port()), directory / "console.log"
    url = f"http://127.0.0.1:{port}"
    arguments = ["console", "--port", port, "--database", str(directory / "console.db"), *options]
    with component(arguments, env, log) as process:

        def is_ready() -> bool:
            assert process.poll() is None, log.read_text()
            with contextlib.suppress(httpx.TransportError):
                if http.get(ready).status_code == 200:
                    return True
            threading.Event().wait(0.2)
            return False

        with httpx.Client(base_url=url, trust_env=False) as http:
            eventually(is_ready, DEADLINE_S)
        yield url


def find_token_file(log: Path) -> Path:
    """Return the file of the login token that a console's log names."""
    return Path(eventually(lambda: re.findall(r"the login token is in (.+\.login-token)", log.read_text()))[-1])


def read_login_token(log: Path) -> str:
    return find_token_file(log).read_text().strip()


@dataclass
class Deployment:
    """The running installation. An order has the id of its workflow."""

    settings: KafkaSettings
    env: dict[str, str]
    directory: Path  # holds the logs of the components
    shop: Shop
    runtime: Runtime
    url: str = ""
    processes: dict[str, subprocess.Popen] = field(default_factory=dict)
    http: httpx.Client = field(init=False)

    def order(
        self, workflow_id=None, *, amount=25, currency="EUR", fail=False, tool=tools.charge, note="", **options
    ) -> str:
        """Charge for an order in a workflow, which then fails if `fail` is set. `options` go to `workflow`."""
        workflow_id = workflow_id or f"order-{uuid.uuid4().hex[:8]}"
        options.setdefault("agent", "shop-agent")
        with contextlib.suppress(AgentFailedError), workflow(workflow_id, runtime=self.runtime, **options):
            tool(self.shop.port, workflow_id, amount, currency, note)
            if fail:
                raise AgentFailedError("out of stock")
        return workflow_id

    def stuck_refunds(self, count=1, *, status=503, **options) -> list[str]:
        """Fail workflows while refunds fail, and return their ids once the console shows an incident for each.

        Refunds keep failing until `shop.recover()`. `options` go to `order`.
        """
        self.shop.fail_refunds(status)
        ids = [self.order(fail=True, **options) for _ in range(count)]
        self.wait_for_incidents(ids)
        return ids

    def overtaken_update(self, path: Path, customer: dict[str, object], theirs: dict[str, object]) -> Incident:
        """Update a customer twice in a workflow that fails after another writer's change, and return the incident."""
        workflow_id = f"update-{uuid.uuid4().hex[:8]}"
        path.write_text(json.dumps(customer))
        with contextlib.suppress(AgentFailedError), workflow(workflow_id, runtime=self.runtime):
            tools.update(str(path), {"plan": "plus"})
            tools.update(str(path), {"plan": "pro"})
            path.write_text(json.dumps(json.loads(path.read_text()) | theirs))
            raise AgentFailedError("the upgrade was declined")
        self.wait_for_incidents([workflow_id])
        (incident,) = self.open_incidents(workflow_id)
        return incident

    def request_approval(self, *, amount=5_000, requested_by="ann") -> str:
        """Start an agent that waits for the approval of a wire transfer, and return its workflow's id."""
        workflow_id = f"wire-{uuid.uuid4().hex[:8]}"

        def agent() -> None:
            options = {"agent": "payer", "requested_by": requested_by, "runtime": self.runtime}
            with contextlib.suppress(Exception), workflow(workflow_id, **options), contextlib.suppress(NotApproved):
                tools.wire.options(approval_within="10m")(self.shop.port, workflow_id, amount, "EUR")

        threading.Thread(target=agent, daemon=True).start()
        self.wait_for_incidents([workflow_id])
        return workflow_id

    def open_incidents(self, workflow_id: str | None = None) -> list[Incident]:
        """Return the open incidents, read from Kafka."""
        found = read_incidents(self.settings)
        return [i for i in found if i.state is IncidentState.OPEN and workflow_id in (None, i.workflow_id)]

    def wait_for_incidents(self, ids: list[str]) -> None:
        """Wait until each workflow has an open incident, in Kafka and in the console if that needs no login."""

        def are_open() -> bool:
            for name, process in self.processes.items():
                assert (process.poll() or 0) <= 0, (self.directory / f"{name}.log").read_text()  # it has crashed
            return set(ids) <= {incident.workflow_id for incident in self.open_incidents()}

        eventually(lambda: are_open() or threading.Event().wait(0.1), DEADLINE_S)  # each look opens a Kafka client

        def is_shown(workflow_id: str) -> bool:
            response = self.http.get("/api/v1/incidents", params={"workflow": workflow_id})
            if response.status_code in (401, 403, 404) or (response.is_success and response.json()["items"]):
                return True
            threading.Event().wait(0.2)
            return False

        for workflow_id in ids if self.url else ():
            eventually(lambda workflow_id=workflow_id: is_shown(workflow_id), DEADLINE_S)

    def cli(self, *arguments: str, api: bool = False, **variables: str) -> tuple[int, str, str]:
        """Run a command in this process. With `api`, it gets the console's URL and no Kafka settings."""
        given = {"AMENDS_CONSOLE__URL": self.url} if api else {n: v for n, v in self.env.items() if "AMENDS_" in n}
        out, err = io.StringIO(), io.StringIO()
        with pytest.MonkeyPatch.context() as patch, contextlib.redirect_stdout(out), contextlib.redirect_stderr(err):
            for name in [name for name in os.environ if name.startswith("AMENDS_")]:
                patch.delenv(name)
            for name, value in (given | variables).items():
                patch.setenv(name, value)
            code = run(arguments)
        return code, out.getvalue(), err.getvalue()

    def another_console(self, **variables: str) -> contextlib.AbstractContextManager[str]:
        """Run a second console, with more settings and a database of its own. Yields its URL."""
        directory = self.directory / uuid.uuid4().hex[:8]
        directory.mkdir()
        return running_console(self.env | variables, directory)


def doctor(made, *arguments, own_process=False, **variables):
    """Return the exit code, and the checks by "name" or "name:lane"."""
    command = ["doctor", "--json", "--timeout", "2m", *arguments]
    if own_process:
        done = subprocess.run([AMENDS, *command], env=made.env | variables, capture_output=True, text=True, check=False)
        code, out, err = done.returncode, done.stdout, done.stderr
    else:
        code, out, err = made.cli(*command, **variables)
    assert out, err
    report = json.loads(out)
    assert report["ok"] is (code == 0)
    return code, {f"{c['check']}:{c['lane']}".rstrip(":"): c for c in report["checks"]}
