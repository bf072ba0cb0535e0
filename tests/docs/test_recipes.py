"""Follows each page of docs/recipes as a reader would, and judges it by the state outside amends."""

from __future__ import annotations

import os
import re
import shlex
import signal
import subprocess
import sys
from collections.abc import Iterator
from contextlib import contextmanager
from pathlib import Path

import httpx
import pytest
from tests.architecture.source_roots import ROOT
from tests.postgres.databases import Database
from tests.support.kafka_helpers import eventually

from amends.kafka.admin.cleanup import delete_topics
from amends.kafka.settings import KafkaSettings
from amends.local.servers.postgres import start_postgres
from amends.local.supervision.child_process import free_port

DEADLINE_S = 180
WAITS = ("LEASE_MS", "STANDING_WITHIN_MS", "WRITE_WITHIN_MS", "CONFIRM_WITHIN_MS")
# On a loaded machine, the ledger can take longer than a commit waits for it.
PATIENT_COMMITS = f"from amends.integrations.postgres import steps\nsteps.LEDGER_WITHIN_S = {DEADLINE_S}\n"


class Reader:
    """A reader's directory and shell. `replaced` adapts the page's addresses to the test's servers."""

    def __init__(self, name: str, folder: Path, replaced: dict[str, str] | None = None) -> None:
        self.page, self.folder = (ROOT / "docs" / "recipes" / name).read_text("utf-8"), folder
        for old, new in (replaced or {}).items():
            assert old in self.page
            self.page = self.page.replace(old, new)
        self.env = {name: value for name, value in os.environ.items() if not name.startswith("AMENDS_")}
        self.env |= {"PATH": f"{Path(sys.executable).parent}{os.pathsep}{os.environ['PATH']}", "NO_PROXY": "127.0.0.1"}
        for name, text in re.findall(r"`(\w+\.(?:py|yaml))`.*?^```[^\n]+\n(.*?)^```$", self.page, re.DOTALL | re.M):
            (folder / name).write_text(text, "utf-8")
        typed = "".join(self.blocks("console"))
        self.commands = re.findall(r"^\$ (.+)\n((?:(?!\$ ).*\n)*)", typed, re.MULTILINE)

    def blocks(self, info: str) -> list[str]:
        return re.findall(rf"^```{info}\n(.*?)^```$", self.page, re.DOTALL | re.MULTILINE)

    def run(self, command: str) -> str:
        done = subprocess.run(
            command, shell=True, cwd=self.folder, env=self.env, capture_output=True, text=True, timeout=DEADLINE_S
        )
        assert done.returncode == 0, f"{command}\n{done.stdout}{done.stderr}"
        return done.stdout.removeprefix("\N{BYTE ORDER MARK}")  # a CSV report starts with one

    def follow(self, until: str | None = None, **placeholders: str) -> str:
        """Type the next commands, up to one that contains `until`, and return the output of the last one.

        The output must match what the page shows, except for white space, and for what `…` or a placeholder stands for.
        """
        output = ""
        while self.commands:
            command, shown = self.commands.pop(0)
            if command.startswith("export "):
                self.env.update(word.split("=", 1) for word in shlex.split(command)[1:])
                continue
            output = self.run(re.sub(r"\b[A-Z]+\b", lambda word: placeholders.get(word[0], word[0]), command))
            pattern = ".*".join(map(re.escape, re.split(r" ?… ?|\bID\b", " ".join(shown.split()))))
            assert not shown or re.fullmatch(pattern, " ".join(output.split())), f"{command}\n{output}"
            if until and until in command:
                break
        return output

    @contextmanager
    def first_terminal(self, ready: str, *options: str) -> Iterator[None]:
        """Run the next command, a server, until the block ends."""
        log, command = self.folder / "terminal.log", [*shlex.split(self.commands.pop(0)[0]), *options]

        def start() -> subprocess.Popen[bytes]:
            with log.open("w") as output:
                return subprocess.Popen(command, cwd=self.folder, env=self.env, stdout=output, stderr=output)

        def has_started() -> bool:
            nonlocal server
            if server.poll() is not None:
                # On a loaded machine, a broker can take longer to create the topics than `amends up` waits.
                assert "Kafka gave no answer" in log.read_text(), log.read_text()
                server = start()
            return ready in log.read_text()

        server = start()
        try:
            eventually(has_started, 2 * DEADLINE_S)
            yield
        finally:
            server.send_signal(signal.SIGINT)
            try:
                server.wait(DEADLINE_S)
            finally:
                server.kill()


def test_every_recipe_has_a_test():
    source = Path(__file__).read_text("utf-8")
    assert [page.name for page in (ROOT / "docs" / "recipes").glob("*.md") if f'"{page.name}"' not in source] == []


def test_the_approval_recipe_prints_what_its_page_shows(tmp_path):
    reader = Reader("chat-approval.md", tmp_path)
    assert [reader.run("python chat.py")] == reader.blocks("text")


def test_the_rest_recipe_restores_the_tickets(tmp_path):
    port = free_port()
    reader = Reader("rest-service.md", tmp_path, {"8000": str(port)})
    with reader.first_terminal("Uvicorn running"):
        reader.follow()
        tickets = httpx.get(f"http://127.0.0.1:{port}/tickets", trust_env=False, timeout=DEADLINE_S).json()
    assert tickets == [{"id": "1", "state": "open"}]


def test_the_sql_recipe_restores_the_table(tmp_path, request):
    server = start_postgres()  # of its own, because the page creates a role
    request.addfinalizer(server.stop)
    reader = Reader("sql.md", tmp_path, {"@localhost/": f"@127.0.0.1:{server.port}/"})
    reader.env["PATH"] += f"{os.pathsep}{server.programs}"  # for psql
    agent = tmp_path / "agent.py"
    agent.write_text(PATIENT_COMMITS + agent.read_text())
    reader.follow()
    with Database(server, "shop") as shop:
        assert shop.contents() == {"products": ["(mug,900)", "(pen,200)"]}


@pytest.mark.kafka
@pytest.mark.redis
def test_the_rewind_recipe_revokes_only_the_coupons_of_the_bad_release(
    tmp_path, kafka, redis_url, topic_prefix, request
):
    cluster = KafkaSettings(bootstrap_servers=kafka.bootstrap_servers, topic_prefix=topic_prefix)
    request.addfinalizer(lambda: delete_topics(cluster))
    reader = Reader("rewind.md", tmp_path)
    reader.env |= {"AMENDS_KAFKA__TOPIC_PREFIX": topic_prefix, "AMENDS_COMPENSATOR__PROCESSES": "1"}
    reader.env |= {f"AMENDS_PRODUCER__{wait}": str(DEADLINE_S * 1_000) for wait in WAITS}
    with reader.first_terminal("Ready.", "--no-console", "--kafka", kafka.bootstrap_servers, "--redis", redis_url):
        preview = reader.follow(until="--dry-run")
        assert len(list(tmp_path.glob("*.coupon"))) == 3
        reader.follow(ID=re.search(r"rewind start (\w+)", preview)[1])
    assert [path.name for path in tmp_path.glob("*.coupon")] == ["ada-10.coupon"]
