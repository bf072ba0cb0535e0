"""Beside `amends up`, rewinds go to its console."""

import json
import os

from amends.common.config.dev_server import CONSOLE_FILE, DevServer
from amends.console.commands.rewind.session import open_session
from amends.local.dev_server.project import open_project


def test_a_rewind_uses_the_console_of_amends_up_only_while_that_runs(tmp_path, monkeypatch):
    for name in [name for name in os.environ if name.startswith("AMENDS_")]:
        monkeypatch.delenv(name)
    monkeypatch.chdir(tmp_path)
    server = DevServer(tmp_path)
    with open_project(tmp_path) as project:
        server.file.touch(0o600)
        server.file.write_text(json.dumps({"kafka": {"bootstrap_servers": "127.0.0.1:1"}}))
        (project.folder / CONSOLE_FILE).write_text("http://127.0.0.1:2")
        with project.ready({}), open_session(None) as session:
            assert session.backend.console_url == "http://127.0.0.1:2"
    assert not server.read_console_url()
