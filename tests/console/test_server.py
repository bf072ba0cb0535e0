"""Starting and stopping `amends console`."""

from __future__ import annotations

import contextlib
import signal
import socket
import subprocess
import sys

import httpx
import pytest
from tests.console.deployment import AMENDS, component, find_token_file, read_login_token, running_console
from tests.support.kafka_helpers import eventually
from tests.support.remote_services import dead_remote

from amends.common.extras import install_command

pytestmark = [pytest.mark.kafka, pytest.mark.redis]


def get(url, **query):
    return httpx.get(url, params=query, trust_env=False, timeout=60)


def start(deployment, *arguments, program=(AMENDS,)):
    ended = subprocess.run(
        [*program, "console", *arguments], env=deployment.env, capture_output=True, text=True, timeout=120
    )
    assert "Traceback" not in ended.stderr
    return ended.returncode, ended.stderr


@pytest.mark.exhaustive
def test_without_kafka_it_shows_its_last_state_and_its_age(headless_deployment, tmp_path):
    deployment = headless_deployment
    (order,) = deployment.stuck_refunds()
    with running_console(deployment.env, tmp_path) as url:
        assert get(f"{url}/api/v1/incidents", workflow=order, wait=True).json()["total"] == 1
        code, err = start(deployment, "--port", "0", "--database", str(tmp_path / "console.db"))
        assert (code, "console.db" in err, "another" in err) == (2, True, True)

    with dead_remote() as nowhere:
        env = deployment.env | {"AMENDS_KAFKA__BOOTSTRAP_SERVERS": nowhere.removeprefix("http://")}
        with running_console(env, tmp_path, ready="/livez") as url:
            page = get(f"{url}/api/v1/incidents", workflow=order).json()
            assert (page["total"], page["state"]["current"], page["state"]["age_ms"] > 0) == (1, False, True)
            health = get(f"{url}/healthz")
            assert (health.status_code, health.json()["healthy"]) == (503, False)

            code, out, err = deployment.cli("incidents", "list", api=True, AMENDS_CONSOLE__URL=url)
            assert (code, order in out, "the console's data is from" in err) == (0, True, True)
            assert deployment.cli("approvals", "list", "--check", api=True, AMENDS_CONSOLE__URL=url)[0] == 1
            retry = ("workflows", "retry", order, "--reason", "back", "--yes")
            assert deployment.cli(*retry, api=True, AMENDS_CONSOLE__URL=url)[0] == 1

        log = tmp_path / "rebuild.log"
        arguments = ["console", "--port", "0", "--database", str(tmp_path / "console.db"), "--rebuild"]
        with component(arguments, env, log) as process:
            url = eventually(lambda: log.read_text().partition("the console is at ")[2].partition("\n")[0])
            assert get(f"{url}/api/v1/incidents").status_code == 401  # it is started as a user would start it
            login = {"AMENDS_CONSOLE__URL": url, "AMENDS_CONSOLE__TOKEN_FILE": str(find_token_file(log))}
            code, out, _ = deployment.cli("incidents", "list", api=True, **login)
            assert (code, order in out) == (0, False)
            assert read_login_token(log) not in log.read_text()
            process.send_signal(signal.SIGTERM)
            assert process.wait(60) == 0


@pytest.mark.exhaustive
def test_a_busy_port_is_named(headless_deployment, tmp_path):
    with contextlib.closing(socket.create_server(("127.0.0.1", 0))) as taken:
        port = str(taken.getsockname()[1])
        code, err = start(headless_deployment, "--port", port, "--database", str(tmp_path / "c.db"))
    assert (code, f"cannot listen on 127.0.0.1:{port}" in err) == (2, True)


@pytest.mark.exhaustive
def test_an_unwritable_database_is_named(headless_deployment, tmp_path):
    (tmp_path / "file").touch()
    code, err = start(headless_deployment, "--port", "0", "--database", str(tmp_path / "file" / "c.db"))
    assert (code, str(tmp_path / "file" / "c.db") in err) == (2, True)


def test_without_the_web_extra_it_says_what_to_install(headless_deployment):
    blocked = "fastapi uvicorn starlette jinja2 httpx authlib itsdangerous"
    script = f"import sys; sys.modules.update(dict.fromkeys({blocked.split()}))\n"
    script += "from amends.console.main import main; main()"
    code, err = start(headless_deployment, program=(sys.executable, "-c", script))
    assert (code, install_command("web") in err) == (1, True)
    listed = subprocess.run(
        [sys.executable, "-c", script, "incidents", "list"],
        env=headless_deployment.env,
        capture_output=True,
        timeout=120,
    )
    assert listed.returncode == 0, listed.stderr
