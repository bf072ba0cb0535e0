"""Port allocation for local servers and components."""

from __future__ import annotations

import socket
import subprocess
import sys

import pytest

from amends.local.dev_server.installation import keep_port
from amends.local.dev_server.project import Project
from amends.local.supervision import child_process, console
from amends.local.supervision.child_process import free_port


def test_a_port_that_is_not_bound_yet_is_not_given_to_another() -> None:
    ports = [free_port() for _ in range(1_000)]  # drawn blindly, some forty of so many come twice

    assert len(set(ports)) == len(ports)


def test_a_port_that_another_process_was_given_is_avoided_until_that_process_ends(monkeypatch, tmp_path) -> None:
    program = f"from {free_port.__module__} import free_port; print(free_port(), flush=True); input()"
    with subprocess.Popen([sys.executable, "-c", program], stdin=subprocess.PIPE, stdout=subprocess.PIPE) as other:
        theirs = int(other.stdout.readline())
        monkeypatch.setattr(child_process, "PORT_FIRST", theirs)
        monkeypatch.setattr(child_process, "PORT_LAST", theirs + 1)
        monkeypatch.setattr(child_process, "_ports_given", [])
        with pytest.raises(OSError, match="no free port"):
            free_port()
        monkeypatch.undo()
        monkeypatch.setattr(console, "USUAL_PORT", theirs)
        assert console.console_port(None) != theirs
        assert console.console_port(theirs) == theirs, "a parent may choose the port for its child"
        project = Project(tmp_path, fresh=False)
        assert keep_port(project, "the console", theirs) != theirs
        other.communicate(b"\n")
    assert console.console_port(None) == theirs
    socket.create_server(("127.0.0.1", theirs)).close()
