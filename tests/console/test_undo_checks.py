"""Real compensators check their own undo credentials, which differ from the agent's."""

import json
import threading
import uuid
from http.server import BaseHTTPRequestHandler, ThreadingHTTPServer

import pytest
from tests.console.deployment import DEADLINE_S, component, doctor
from tests.console.shop import LANE
from tests.support.http_server import served
from tests.support.kafka_helpers import eventually

from amends.console.operations.read_topics import read_incidents
from amends.integrations.gate import Gate, GateRejected
from amends.producers import workflow
from amends.tools import compensable

GOOD, WRONG = "good-0123456789", "wrong-0123456789"
CALLS: list[str] = []
ME = {"http": {"method": "GET", "url": "{base}/me"}, "credentials": "post"}


@compensable("post.ship", checks={"undo_credentials": ME})
def ship() -> None:
    CALLS.append("ship")


@ship.undo()
async def recall() -> None: ...


@compensable("post.print")
def print_label() -> None:
    CALLS.append("print")


@print_label.undo()
async def shred() -> None: ...


class Post(BaseHTTPRequestHandler):
    def do_GET(self):
        body = json.dumps({"you_sent": self.headers["Authorization"]}).encode()
        self.send_response(200 if self.headers["Authorization"] == f"Bearer {GOOD}" else 401)
        self.send_header("Content-Length", str(len(body)))
        self.end_headers()
        self.wfile.write(body)

    def log_message(self, *_): ...


@pytest.fixture(scope="module")
def deployment_env():
    return {"AMENDS_KAFKA__LANES": f"{LANE},post"}


@pytest.mark.exhaustive
def test_one_replica_with_a_wrong_token_is_one_incident_and_stops_gated_agents(deployment, tmp_path, monkeypatch):
    d, token = deployment, tmp_path / "token"
    token.write_text(WRONG)

    def replica(name, **connection):
        env = {f"AMENDS_COMPENSATOR__CONNECTIONS__POST__{key}": value for key, value in connection.items()}
        env |= {"AMENDS_COMPENSATOR__INSTANCE_ID": name, "AMENDS_COMPENSATOR__UNDO_CHECK_MS": "1s"}
        env |= {"AMENDS_COMPENSATOR__PROCESSES": "1"}
        return component(["compensator", __name__, "--lane", "post"], d.env | env, tmp_path / f"{name}.log")

    def failures(tool, *, console):
        before = len(CALLS)
        with monkeypatch.context() as patch:
            if console:
                patch.setenv("AMENDS_CONSOLE__URL", d.url)
            try:
                with workflow(uuid.uuid4().hex, runtime=d.runtime, gate=Gate(within="120s")):
                    tool()
            except GateRejected as error:
                assert len(CALLS) == before
                return error.failures
        return {}

    def shown():
        threading.Event().wait(0.2)  # the API limits the rate of requests
        (row,) = (each for each in d.http.get("/api/v1/lanes").json()["data"] if each["lane"] == "post")
        return row["consumers"] and {each["status"]: each["compensators"] for each in row["undo_checks"]}

    with ThreadingHTTPServer(("127.0.0.1", 0), Post) as server, served(server):
        url = f"http://127.0.0.1:{server.server_port}"
        monkeypatch.setenv("AMENDS_COMPENSATOR__CONNECTIONS__POST__URL", url)
        monkeypatch.setenv("AMENDS_COMPENSATOR__CONNECTIONS__POST__TOKEN", GOOD)  # the agent's copy is right
        with replica("first", URL=url, TOKEN=GOOD), replica("second", URL=url, TOKEN_FILE=str(token)):
            eventually(lambda: shown() == {"failed": ["second"], "unchecked": ["first", "second"]}, DEADLINE_S)
            eventually(d.open_incidents, DEADLINE_S)
            reason = "post.ship fail their check on the compensator second: GET /me on the connection post answered 401"
            for console in (False, True):
                assert failures(ship, console=console) == {"lane": f"post: the undo credentials of {reason}"}
                assert failures(print_label, console=console) == {}
            page, found = d.http.get("/lanes").text, doctor(d, "--no-canary")[1]
            assert "Undo credentials fail</strong> for post.ship on second" in page
            assert "Undo credentials are unchecked</strong> for post.print" in page
            assert [found[f"undo_credentials:{lane}"]["status"] for lane in (LANE, "post")] == ["skipped", "failed"]
            (incident,) = d.open_incidents()
            assert WRONG not in f"{incident} {page} {found} {(tmp_path / 'second.log').read_text()}"

            token.write_text(GOOD)
            eventually(lambda: (shown() or {}).get("passed") == ["first", "second"], DEADLINE_S)
            eventually(lambda: not d.open_incidents(), DEADLINE_S)
            assert [failures(ship, console=console) for console in (False, True)] == [{}, {}]
    assert [each.kind for each in read_incidents(d.settings)] == ["undo_check_failed"]
