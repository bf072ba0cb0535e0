"""Two consoles on one PostgreSQL database, one of which is killed during a bulk action."""

import contextlib
import json
import re
import subprocess
import sys
import threading
import uuid
from concurrent.futures import ThreadPoolExecutor

import httpx
import psycopg
import pytest
from tests.console.deployment import DEADLINE_S, read_login_token
from tests.support.console_databases import new_postgres_url
from tests.support.kafka_helpers import ROOT, eventually

from amends.console.cli.app import run
from amends.console.operations.read_topics import read_topics
from amends.kafka.signing.settings import KEY_FILE, TRUST_FILE
from amends.local.supervision.child_process import free_port

CONSOLE_WITH_SMALL_BATCHES = """
import sys
from amends.console.actions import service
from amends.console.cli.app import run
service.BATCH_MAX = 4
sys.exit(run(["console", "--port", sys.argv[1]]))
"""


@pytest.fixture(scope="module")
def keys(tmp_path_factory):
    return tmp_path_factory.mktemp("keys")


@pytest.fixture(scope="module")
def deployment_env(kafka, keys):
    """Require signed decisions. The trust file names the ledger, so the topics are created first."""
    env = {
        "AMENDS_KAFKA__BOOTSTRAP_SERVERS": kafka.bootstrap_servers,
        "AMENDS_KAFKA__TOPIC_PREFIX": f"t{uuid.uuid4().hex[:10]}",
        "AMENDS_KAFKA__PARTITIONS": "2",
        "AMENDS_KAFKA__REPLICATION_FACTOR": "1",
    }
    with pytest.MonkeyPatch.context() as patch:
        for name, value in env.items():
            patch.setenv(name, value)
        assert run(["topics", "create"]) == 0
        assert run(["keys", "init", "--trust-file", f"{keys}/trust.json", "--key-file", f"{keys}/key.pem"]) == 0
    return {**env, TRUST_FILE: str(keys / "trust.json")}


@contextlib.contextmanager
def replica(env, log):
    """Start a console, and yield its process and a client. It is killed at the end."""
    port = str(free_port())
    command = [sys.executable, "-c", CONSOLE_WITH_SMALL_BATCHES, port]
    with (
        log.open("wb") as output,
        subprocess.Popen(command, cwd=ROOT, env=env, stdout=output, stderr=output) as process,
        httpx.Client(base_url=f"http://127.0.0.1:{port}", trust_env=False, timeout=DEADLINE_S) as client,
    ):
        try:
            yield process, client
        finally:
            process.kill()


def poll(client, path, is_wanted=lambda body: True):
    def look():
        with contextlib.suppress(httpx.TransportError):
            if (response := client.get(path)).is_success and is_wanted(response.json()):
                return response.json()
        threading.Event().wait(0.2)
        return None

    return eventually(look, DEADLINE_S)


def test_a_killed_replica_loses_no_login_and_another_finishes_its_bulk_action(headless_deployment, keys):
    d, url = headless_deployment, new_postgres_url()
    env = d.env | {
        "AMENDS_CONSOLE__DATABASE": url,
        "AMENDS_CONSOLE__GENERATE_LOGIN_TOKEN": "true",
        KEY_FILE: str(keys / "key.pem"),
    }
    with (
        ThreadPoolExecutor(1) as browser,
        replica(env, d.directory / "first.log") as (killed, first),
        replica(env, d.directory / "second.log") as (_, second),
    ):
        orders = d.stuck_refunds(12)
        d.shop.recover()
        for client in (first, second):
            poll(client, "/healthz")
        token = read_login_token(d.directory / "first.log")
        first.post("/login", data={"token": token})
        second.cookies = first.cookies
        csrf = {"csrf_token": re.search(r'name="csrf_token" value="(\w+)"', first.get("/").text)[1]}
        page = second.post("/bulk", data={**csrf, "action": "retry"}).headers["location"]

        # The lock stops the first replica after it has written its second batch, and before it has recorded that.
        with psycopg.connect(url, options=f"-c search_path=console_{d.settings.topic_prefix}") as connection:
            assert connection.execute("SELECT 1 FROM shared_bulk_members WHERE number = 5 FOR UPDATE").fetchall()
            browser.submit(first.post, page, data={**csrf, "reason": "it is back"})
            eventually(lambda: sum(map(d.shop.refunds, orders)) == 8, DEADLINE_S)
            killed.kill()
            killed.wait()

        clicked_again = second.post(page, data={**csrf, "reason": "clicked again"}, follow_redirects=True)
        assert "has already run this action" in clicked_again.text
        bulk = poll(second, f"/api/v1{page}", lambda body: body["data"]["finished"])["data"]
        audit = poll(second, "/api/v1/audit?wait=true")["items"]
        (euros,) = poll(second, "/api/v1/report?wait=true")["data"]["total"]["currencies"]

        def list_published():
            entries = (json.loads(record.value) for record in read_topics(d.settings, [d.settings.topics.audit]))
            return {each["workflow_id"] for each in entries if each.get("bulk_id") == bulk["id"]}

        eventually(lambda: list_published() >= set(orders) or threading.Event().wait(0.2), DEADLINE_S)

    assert euros["recovered"] == {"calls": 12, "amount": str(25 * sum(map(d.shop.refunds, orders)))}
    assert bulk["states"] == {"done": 12}
    assert [d.shop.refunds(order) for order in orders] == [1] * 12
    decisions = [row for row in audit if row["workflow_id"]]
    assert sorted(row["workflow_id"] for row in decisions) == sorted(orders)
    assert {(row["by"], row["reason"], row["outcome"], bool(row["key_id"])) for row in decisions} == {
        ("token:login", "it is back", "applied", True)
    }
