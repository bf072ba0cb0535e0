"""`amends up`, run as a program in a project of its own, and judged by the files that its undos change."""

from __future__ import annotations

import os
import re
import signal
import socket
import subprocess
import sys
import uuid
from collections.abc import Callable, Iterator
from pathlib import Path

import httpx
import psutil
import pytest
from tests.support.kafka_helpers import eventually

from amends.common.config.dev_server import DevServer
from amends.kafka.admin.cleanup import delete_topics
from amends.kafka.admin.groups import describe_group
from amends.kafka.settings import KafkaSettings
from amends.local.servers.kafka import KafkaServer
from amends.local.servers.readiness import answers
from amends.local.servers.redis import start_redis
from amends.local.supervision.child_process import free_port
from amends.local.supervision.components import AMENDS, ManagedProcesses

DEADLINE_S = 180
TOOLS = """
import sys, time
from pathlib import Path
from amends.producers import workflow
from amends.tools import compensable, irreversible

@compensable("LANE.make")
def make(name: str) -> str:
    return name

@make.undo(arguments={"name": "output"}, idempotency="natural", commutes=True, lease="3m")
def remove(name: str) -> None:
    import helper
    Path(name + ".begun").touch()
    while Path("hold").exists():
        time.sleep(0.05)
    with open(name + ".undone", "a") as file:
        file.write(helper.VERSION)

@irreversible("LANE.mail")
def mail() -> None: ...

if __name__ == "__main__":
    with workflow(sys.argv[1]):
        make(sys.argv[1])
        if sys.argv[2:]:
            mail()
        raise RuntimeError("failed on purpose")
"""


class Project:
    """A user's directory, and the last `amends up` that was started in it."""

    def __init__(self, folder: Path) -> None:
        self.folder = folder
        self.env = {name: value for name, value in os.environ.items() if not name.startswith("AMENDS_")}
        self.env["AMENDS_COMPENSATOR__PROCESSES"] = "1"
        self.started: list[subprocess.Popen[bytes]] = []
        folder.mkdir()
        self.write("shop.py", TOOLS.replace("LANE", "shop"))
        self.write("helper.py", "VERSION = '1'")

    def write(self, name: str, text: str = "") -> None:
        (self.folder / name).write_text(text)

    def read(self, name: str = "up.log") -> str:
        return (self.folder / name).read_text()

    def run(self, *command: str, **env: str) -> subprocess.CompletedProcess[str]:
        return subprocess.run(
            command,
            cwd=self.folder,
            env=self.env | env,
            capture_output=True,
            text=True,
            timeout=DEADLINE_S,
            check=False,
        )

    def fail_workflow(self, *arguments: str) -> None:
        output = self.run(sys.executable, *arguments).stderr
        assert "RuntimeError: failed on purpose" in output
        assert output.count("uses the `amends up` of") == 1

    def refusal(self, *arguments: str, **env: str) -> str:
        ended = self.run(*AMENDS, "up", *arguments, **env)
        assert (ended.returncode, len(ended.stderr.splitlines())) == (2, 1), ended.stderr
        return ended.stderr

    def launch(self, *arguments: str) -> None:
        with (self.folder / "up.log").open("w") as log:
            command = [*AMENDS, "up", *arguments]
            self.started.append(subprocess.Popen(command, cwd=self.folder, env=self.env, stdout=log, stderr=log))

    def up(self, *arguments: str) -> dict[str, str]:
        self.launch(*arguments)
        self.wait_for("Ready.")
        return dict(re.findall(r"export (\w+)=(\S+)", self.read()))

    def wait_for(self, text: str) -> None:
        self.until(lambda: text in self.read())

    def until(self, condition: Callable[[], bool]) -> None:
        eventually(lambda: condition() or self.started[-1].poll() is not None, DEADLINE_S)
        assert condition(), self.read()

    def stop(self, number: int = signal.SIGINT) -> int:
        self.started[-1].send_signal(number)
        return self.started[-1].wait(DEADLINE_S)


@pytest.fixture
def project(tmp_path: Path) -> Iterator[Project]:
    made = Project(tmp_path / "my project")
    yield made
    for process in made.started:
        process.kill()
        process.wait()


def test_every_undo_runs_once_through_edits_a_syntax_error_and_a_kill(project: Project) -> None:
    first = project.up("--module", "shop")
    assert "Running: processor, compensator, gateway, console" in project.read()
    (console,) = re.findall(r"Console: (\S+)", project.read())
    assert "Overview" in httpx.get(console, trust_env=False, timeout=DEADLINE_S).text
    assert first["AMENDS_KAFKA__LANES"] == "shop"
    assert "already running" in project.refusal("shop", "--fresh")

    project.write("hold")
    project.fail_workflow("shop.py", "running", "mail")
    project.until((project.folder / "running.begun").exists)
    project.write("helper.py", "VERSION = (")
    project.wait_for("changed   helper.py")
    (project.folder / "hold").unlink()
    project.wait_for("helper.py:1: SyntaxError")
    project.wait_for("incident  running: shop.mail: irreversible")

    project.write("newer.py", TOOLS.replace("LANE", "newer"))
    project.fail_workflow("newer.py", "new-lane")
    project.write("helper.py", "VERSION = '2'")
    project.write("shop.py", "import newer")
    project.wait_for("new-lane: newer.make is undone")
    assert "Lanes no longer served: shop" in project.read()

    project.write("older.py", TOOLS.replace("LANE", "shop"))
    project.fail_workflow("older.py", "removed-lane")
    project.wait_for("rollback  removed-lane")
    assert project.read().count("rollback  ") == 3
    assert project.read().count("SyntaxError") == 1
    project.stop(signal.SIGKILL)
    assert not DevServer(project.folder).is_ready()

    assert project.up("shop", "older", "--no-console") == first | {"AMENDS_KAFKA__LANES": "newer,shop"}
    project.wait_for("removed-lane: shop.make is undone")
    assert "irreversible" in project.run(*AMENDS, "incidents", "list", "--json").stdout
    assert project.stop() == 0
    assert "Stopping with 1 open incident." in project.read()
    assert not re.search("rollback  |running:|new-lane", project.read())
    assert [project.read(f"{name}.undone") for name in ("running", "new-lane", "removed-lane")] == ["1", "2", "2"]
    assert not answers(int(first["AMENDS_KAFKA__BOOTSTRAP_SERVERS"].rpartition(":")[2]))

    given = {"AMENDS_PROCESSOR__ENGINE": "foo", "AMENDS_KAFKA__PARTITIONS": "3"}
    ended = project.run(*AMENDS, "up", "--fresh", "--no-console", "--lane", "bookings", **given)
    assert "Dropped: 1 open incident." in ended.stdout
    assert "Nothing is pending" in ended.stdout
    assert "Ignored, because `amends up` configures the servers itself: AMENDS_KAFKA__PARTITIONS" in ended.stdout
    assert ended.returncode == 1
    assert "processor exited with code 2, so everything was stopped" in ended.stderr
    assert "'transactions' or 'faust'" in ended.stderr
    assert "'transactions' or 'faust'" in project.read(".amends/up/logs/processor.log")


@pytest.fixture
def shared(project: Project, kafka: KafkaServer, redis_url: str) -> Iterator[tuple[str, ...]]:
    """Give the project an unused prefix on the shared broker, and return the options of `amends up` for it."""
    prefix = project.env["AMENDS_KAFKA__TOPIC_PREFIX"] = f"up-{uuid.uuid4().hex[:8]}"
    yield ("--no-console", "--kafka", kafka.bootstrap_servers, "--redis", redis_url)
    delete_topics(KafkaSettings(bootstrap_servers=kafka.bootstrap_servers, topic_prefix=prefix))


@pytest.mark.exhaustive
def test_the_console_keeps_a_chosen_port_at_the_next_start(project: Project, shared: tuple[str, ...]) -> None:
    servers = [option for option in shared if option != "--no-console"]
    # If this process chose the port, its claim would make the port look taken.
    choose = f"from {free_port.__module__} import free_port; print(free_port())"
    port = int(project.run(sys.executable, "-c", choose).stdout)
    for options in (["--console-port", str(port)], []):
        project.up(*servers, *options)
        assert f"Console: http://127.0.0.1:{port}" in project.read()
        assert project.stop() == 0


@pytest.mark.exhaustive
@pytest.mark.parametrize("engine", ["transactions", pytest.param("faust", marks=pytest.mark.exhaustive)])
def test_a_killed_up_resumes_its_ledger_but_leaves_it_to_another_processor_that_joins(
    project: Project, shared: tuple[str, ...], engine: str, request: pytest.FixtureRequest
) -> None:
    project.env["AMENDS_PROCESSOR__ENGINE"] = engine
    exports = project.up(*shared)
    assert exports["AMENDS_KAFKA__TOPIC_PREFIX"] == project.env["AMENDS_KAFKA__TOPIC_PREFIX"]
    project.fail_workflow("shop.py", "ours")
    project.wait_for("rollback  ours")
    project.stop(signal.SIGKILL)
    assert project.up(*shared) == exports

    team = ManagedProcesses(exports | {"AMENDS_PROCESSOR__ENGINE": engine}, project.folder)
    request.addfinalizer(team.stop)
    team.amends("processor", "processor")
    kafka = KafkaSettings(bootstrap_servers=exports["AMENDS_KAFKA__BOOTSTRAP_SERVERS"])
    group, up = exports["AMENDS_PROCESSOR__APPLICATION_ID"], project.started[-1]
    eventually(lambda: describe_group(kafka, group).members == 2 or up.poll() is not None, DEADLINE_S)

    def has_stopped() -> bool:
        project.run(sys.executable, "shop.py", uuid.uuid4().hex, **exports)
        return up.poll() is not None

    eventually(has_stopped, DEADLINE_S)
    assert up.returncode == 2
    assert "is now also served by another processor" in project.read()
    team.stop()
    assert "has been served by another processor" in project.refusal(*shared)


@pytest.mark.exhaustive
def test_the_refusal_of_an_unknown_ledger_gives_a_command_that_finishes_its_undos(
    project: Project, shared: tuple[str, ...], request: pytest.FixtureRequest
) -> None:
    exports = project.up(*shared, "--lane", "shop")
    project.fail_workflow("shop.py", "pending")
    assert project.stop() == 0
    (project.folder / ".amends/up/state.json").unlink()
    same_id = exports | {"AMENDS_KAFKA__TOPIC_PREFIX": f"{exports['AMENDS_KAFKA__TOPIC_PREFIX']}-2"}
    assert "use the application id" in project.refusal(*shared, **same_id)

    refusal = project.refusal(*shared)
    assert "was not created by this directory's" in refusal
    variables = dict(re.findall(r"(AMENDS_\w+)=(\S+)", refusal))
    assert variables["AMENDS_PROCESSOR__APPLICATION_ID"] == exports["AMENDS_PROCESSOR__APPLICATION_ID"]
    services = ManagedProcesses(
        variables | {"AMENDS_CONSOLE__PORT": "0", "AMENDS_COMPENSATOR__PROCESSES": "1"}, project.folder
    )
    request.addfinalizer(services.stop)
    services.amends("serve", *refusal.rpartition(" amends ")[2].split(), "shop", f"--health-port={free_port()}")
    eventually((project.folder / "pending.undone").exists, DEADLINE_S)


@pytest.mark.exhaustive  # it waits out two timeouts
def test_the_start_outlasts_a_broker_that_stalls_before_and_after_the_components_begin(project: Project) -> None:
    data = project.folder / ".amends" / "up"
    project.launch("shop", "--no-console")
    project.until(lambda: any(data.glob("**/amends.*-0")))
    children = psutil.Process(project.started[-1].pid).children(recursive=True)
    broker = next(child for child in children if child.name() == "java")
    try:
        broker.suspend()
        project.wait_for("Still waiting")
        broker.resume()
        project.wait_for("export ")
        broker.suspend()
        project.until(lambda: "Still waiting" in project.read().partition("export ")[2])
    finally:
        broker.resume()
    project.wait_for("Ready.")
    project.fail_workflow("shop.py", "late")
    project.wait_for("late: shop.make is undone")
    assert project.stop() == 0


def test_up_says_what_is_wrong_with_a_module_and_starts_nothing(project: Project) -> None:
    assert "no.such.module" in project.refusal("--module", "no.such.module")
    assert not list((project.folder / ".amends/up/data").iterdir())


def test_a_module_may_create_its_runtime_on_import(project: Project) -> None:
    project.write("early.py", "from amends.producers import default_runtime\ndefault_runtime()\nraise EOFError")
    assert "early.py:3: EOFError" in project.refusal("early")


def test_up_deletes_no_data_on_which_a_server_is_still_running(project: Project) -> None:
    orphan = start_redis(data_dir=(folder := project.folder / ".amends/up/data/redis"))
    try:
        assert "a server is still running" in project.refusal("--fresh")
        assert (folder / "server.log").exists()
    finally:
        orphan.stop()


def test_up_names_a_console_port_that_is_taken(project: Project) -> None:
    with socket.create_server(("127.0.0.1", 0)) as taken:
        assert "choose another with --console-port" in project.refusal("--console-port", str(taken.getsockname()[1]))
