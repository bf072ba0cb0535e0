"""The directory `.amends/up`, in which `amends up` keeps its data, ports and logs. Other commands use its parent."""

from __future__ import annotations

import fcntl
import json
import os
import secrets
import shutil
from collections.abc import Iterator, Mapping
from contextlib import contextmanager, suppress
from pathlib import Path
from typing import Annotated

from pydantic import BaseModel, Field, ValidationError

from amends.common.config.dev_server import FOLDER, READY_LOCK, SETTINGS_FILE
from amends.local.errors import ServerUnavailable
from amends.local.servers.launch import require_unused

GATEWAY_FILE = "gateway.json"


class KnownLedger(BaseModel):
    """A ledger that this project's `amends up` has served.

    Attributes:
        options: How to start `amends up` on it, apart from the prefix. Empty for the project's own Kafka.
        pending: A description of the unfinished work that was last seen, or "".
        processors: The names of the processors that this project has started on it, if its broker is shared.
    """

    prefix: str
    options: str = ""
    pending: str = ""
    processors: list[str] = []


class State(BaseModel):
    """What one run leaves for the next: ports by server, ledgers by their identity, and the gateway's token."""

    ports: dict[str, Annotated[int, Field(ge=1, le=65_535)]] = {}
    ledgers: dict[str, KnownLedger] = {}
    token: str = Field(default_factory=lambda: secrets.token_hex(16))


class Project:
    """The files of one `amends up`. Use `open_project`."""

    def __init__(self, folder: Path, *, fresh: bool) -> None:
        self.folder = folder
        self.data = folder / "data"
        self.logs = folder / "logs"
        self._file = folder / "state.json"
        self.state = State()
        try:
            self.state = State.model_validate_json(self._file.read_bytes())
        except FileNotFoundError:
            pass
        except ValidationError:
            if not fresh:
                raise ServerUnavailable(
                    f"{self._file} is damaged. Delete that file and start again: the data is kept, but the ports "
                    "change, and --kafka needs a new topic prefix"
                ) from None
        self.data.mkdir(exist_ok=True)
        self.logs.mkdir(exist_ok=True)

    def save(self) -> None:
        _replace(self._file, self.state.model_dump_json(indent=2))

    def delete_data(self) -> list[str]:
        """Delete the servers' data, and return the unfinished work that is known to go with it."""
        shutil.rmtree(self.data)
        self.data.mkdir()
        ledgers = self.state.ledgers
        # New ports keep an agent that is still running from continuing its workflow on the empty ledger.
        self.state = State(ledgers={identity: each for identity, each in ledgers.items() if each.options})
        self.save()
        return [each.pending for each in ledgers.values() if each.pending and not each.options]

    def publish(self, settings: Mapping[str, Mapping[str, object]]) -> None:
        """Write the settings for agents and commands, which use them only during `ready`."""
        _replace(self.folder / SETTINGS_FILE, json.dumps(settings, indent=2))

    @contextmanager
    def ready(self, gateway: Mapping[str, object]) -> Iterator[None]:
        """Let agents use this server. Those in other languages read only `gateway`, from a file of its own."""
        with (self.folder / READY_LOCK).open("ab") as lock:
            fcntl.flock(lock, fcntl.LOCK_EX)  # an agent that tests the lock holds it for a moment
            _replace(self.folder / GATEWAY_FILE, json.dumps(gateway, indent=2))
            try:
                yield
            finally:
                (self.folder / GATEWAY_FILE).unlink(missing_ok=True)


@contextmanager
def open_project(directory: Path, *, fresh: bool = False) -> Iterator[Project]:
    """Lock the directory against a second `amends up`. Raises ServerUnavailable or OSError."""
    folder = directory / FOLDER
    folder.mkdir(parents=True, exist_ok=True)
    folder.chmod(0o700)
    with (folder / "lock").open("a+", errors="replace") as lock:
        try:
            fcntl.flock(lock, fcntl.LOCK_EX | fcntl.LOCK_NB)
        except BlockingIOError:
            lock.seek(0)
            raise ServerUnavailable(
                f"another `amends up` (process {lock.read(20)}) is already running in {directory}: use it, or stop it"
            ) from None
        lock.truncate(0)
        print(os.getpid(), end="", file=lock, flush=True)
        for ignore in (folder.parent / ".gitignore", folder / ".gitignore"):  # the first may be the user's own
            if not ignore.exists():
                ignore.write_text("*\n")
        project = Project(folder, fresh=fresh)
        for server in project.data.iterdir():  # a server outlives `amends up` if its reaper is killed too
            require_unused(server)
        project.publish({})  # so that an agent that starts too early is told to wait
        try:
            yield project
        finally:
            with suppress(OSError):
                project.publish({})  # the URL of a given Redis may contain a password


def _replace(path: Path, text: str) -> None:
    draft = path.with_suffix(".new")
    with draft.open("w", encoding="utf-8") as file:
        draft.chmod(0o600)
        file.write(text)
        file.flush()
        os.fsync(file.fileno())
    draft.replace(path)
