"""Saves the files of a page of the manual and types its commands, as a reader would."""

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

from tests.architecture.source_roots import ROOT
from tests.support.kafka_helpers import eventually

DEADLINE_S = 180
WAITS = ("LEASE_MS", "STANDING_WITHIN_MS", "WRITE_WITHIN_MS", "CONFIRM_WITHIN_MS")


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
