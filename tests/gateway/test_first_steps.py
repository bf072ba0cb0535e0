"""The guide for other languages and its example, run as a reader runs them: with the tarball and `amends up`."""

from __future__ import annotations

import json
import re
import shutil
import signal
import subprocess
import time
from contextlib import contextmanager

import pytest
from tests.services.npm_packages import PINNED
from tests.support import typescript
from tests.support.kafka_helpers import DEADLINE_S, ROOT, eventually

from amends.local.servers.readiness import answers
from amends.local.supervision.child_process import free_port
from amends.local.supervision.components import AMENDS, kill_tree

GUIDE = (ROOT / "docs" / "guide" / "other-languages.md").read_text()
EXAMPLE = ROOT / "examples" / "ai_sdk_agent"


def find_blocks(language):
    return re.findall(rf"^```{language}\n(.*?)^```$", GUIDE, re.MULTILINE | re.DOTALL)


def find_block(language, containing):
    [block] = [each for each in find_blocks(language) if containing in each]
    return block


def run(folder, *command, code=0, **variables):
    env = typescript.environment(**variables)
    done = subprocess.run(command, cwd=folder, env=env, capture_output=True, text=True, timeout=DEADLINE_S, check=False)
    assert done.returncode == code, done.stdout + done.stderr
    return done.stdout


@contextmanager
def running(folder, *command, log, **variables):
    env = typescript.environment(**variables)
    with (folder / log).open("w") as output:
        process = subprocess.Popen(command, cwd=folder, env=env, stdout=output, stderr=output)
    try:
        yield process
    finally:
        kill_tree(process.pid)
        process.wait()
        print((folder / log).read_text())


@pytest.fixture(scope="module")
def project(tmp_path_factory):
    """A copy of the example outside the checkout, with the tarball installed."""
    folder = shutil.copytree(EXAMPLE, tmp_path_factory.mktemp("first-steps") / "project")
    typescript.npm(
        "install", PINNED, "--prefer-offline", "--ignore-scripts", typescript.pack(folder.parent), cwd=folder
    )
    return folder


@pytest.fixture(scope="module")
def app_port(project, kafka, redis_url):
    """Run `amends up` in the project, and return the port at which it expects the undo route."""
    port = free_port()
    servers = (f"--kafka={kafka.bootstrap_servers}", f"--redis={redis_url}", "--no-console")
    command = (*AMENDS, "up", "--app", f"http://127.0.0.1:{port}", *servers)
    settings = {"AMENDS_KAFKA__TOPIC_PREFIX": f"first{time.time_ns()}", "AMENDS_COMPENSATOR__PROCESSES": "1"}
    with running(project, *command, log="up.log", **settings) as up:
        eventually(lambda: "Ready." in (project / "up.log").read_text() or up.poll() is not None, interval_s=0.1)
        assert up.poll() is None
        yield port


@pytest.fixture
def bookings(project):
    """Empty the example's hotel, and return a function that lists its guests."""
    shutil.rmtree(project / "bookings", ignore_errors=True)
    return lambda: sorted(each.read_text() for each in (project / "bookings").iterdir())


@pytest.fixture
def undo_route(project, app_port, bookings):
    with running(project, "node", "undos.ts", log="undos.log", PORT=str(app_port)):
        eventually(lambda: answers(app_port))
        yield


@pytest.mark.kafka
@pytest.mark.redis
def test_the_first_undo_removes_the_file(project, app_port):
    (folder := project / "first").mkdir()
    (folder / "first.mts").write_text(find_block("ts", "port: 8480").replace("8480", str(app_port)))
    assert "book: undone" in run(folder, "node", "first.mts")  # its undo would fail if there had been no file
    assert not (folder / "ada.booking").exists()


@pytest.mark.kafka
@pytest.mark.redis
@pytest.mark.usefixtures("undo_route")
def test_the_example_is_undone_after_a_kill_and_its_success_stays(project, bookings):
    # The example's leases are short for the reader's sake, and a busy machine could use them up.
    for name in ("agent.ts", "contracts.ts"):
        (project / name).write_text((EXAMPLE / name).read_text().replace("'5s'", "'12s'"))
    assert "Booked a room for Grace." in run(project, "node", "agent.ts", "kill", code=-signal.SIGKILL)
    eventually(lambda: not any((project / "bookings").iterdir()), interval_s=0.1)
    assert "The rooms are booked." in run(project, "node", "agent.ts")
    assert bookings() == ["Ada", "Grace"]


@pytest.mark.kafka
@pytest.mark.redis
@pytest.mark.usefixtures("undo_route")
def test_the_curl_script_is_undone(project, bookings):
    gateway = json.loads((project / ".amends" / "up" / "gateway.json").read_text())
    script = find_block("sh", "curl")
    ended = json.loads(run(project, "sh", "-ec", script, GATEWAY=gateway["url"], TOKEN=gateway["token"]))
    assert (ended["outcome"], ended["is_undone"], bookings()) == ("rolled_back", True, [])
    assert "book: undone" in ended["message"]


@pytest.mark.usefixtures("bookings")
def test_the_sandbox_test_passes(project):
    (project / "sandbox.test.ts").write_text(find_block("ts", "startSandbox"))
    assert "# pass 1\n" in run(project, "node", "--test", "--test-reporter=tap", "sandbox.test.ts")


def test_the_guide_and_the_example_have_no_type_errors(project):
    blocks = {f"block-{number}.ts": block for number, block in enumerate(find_blocks("ts"))}
    assert len(blocks) >= 5
    for name, block in blocks.items():
        (project / name).write_text(block)
    tools = typescript.PACKAGE / "node_modules"
    config = {
        "extends": str(typescript.PACKAGE / "tsconfig.json"),
        "compilerOptions": {"typeRoots": [str(tools / "@types")]},
        "include": [*blocks, *(each.name for each in EXAMPLE.glob("*.ts"))],
    }
    (project / "tsconfig.json").write_text(json.dumps(config))
    checked = run(project, tools / ".bin" / "tsc", "--listFiles")
    assert "project/node_modules/amends/dist/index.d.ts" in checked


def test_the_guide_shows_the_examples_contracts():
    assert find_block("ts", "export const contracts") == (EXAMPLE / "contracts.ts").read_text()
