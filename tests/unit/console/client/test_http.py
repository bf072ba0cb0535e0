"""The API client against servers that misbehave."""

from __future__ import annotations

import socket
import threading

import pytest
from pydantic import SecretStr
from tests.support.remote_services import dead_remote, http_remote, reply

from amends.console.cli.exit_codes import FAILED, NOT_FOUND, USAGE, Stop
from amends.console.client.api_rewinds import ApiRewinds
from amends.console.client.http import ApiConnection
from amends.console.client.messages import BulkRun, Reply
from amends.console.decisions.incidents import Refused
from amends.console.rewind.model import Selection

TOKEN = "amends_s3cret"
FINE = {"data": 7, "state": {"as_of_ms": 1, "age_ms": 0, "current": True, "error": ""}}


def failure(url, *, writes=False):
    api = ApiConnection(url, SecretStr(TOKEN))
    with pytest.raises(Stop) as caught:
        api.post(Reply[int], "/x", BulkRun(reason="r"), writes=True) if writes else api.get(Reply[int], "/x", {})
    assert TOKEN not in caught.value.message
    return caught.value


@pytest.mark.parametrize("writes", [False, True])
@pytest.mark.parametrize("status", [301, 302, 303, 307, 308])
def test_a_redirect_is_not_followed(status, writes):
    with http_remote() as console, http_remote() as elsewhere:
        console.answers(reply(status, location=f"{elsewhere.url}/{TOKEN}"))
        assert "redirect" in failure(console.url, writes=writes).message
        assert console.seen[0].headers["authorization"] == f"Bearer {TOKEN}"
        assert elsewhere.seen == []


@pytest.mark.parametrize(
    ("answer", "code", "words"),
    [
        (reply(404, {"error": "not_found", "message": f"no {TOKEN}"}), NOT_FOUND, "no ********"),
        (reply(404, {"error": "no_route", "message": "no such route"}), FAILED, "no such route"),
        (reply(404, body=b"<html>"), FAILED, "not as an amends console"),
        (reply(200, body=b"<html>"), FAILED, "cannot read the answer"),
        (reply(401, {"error": "unauthenticated", "message": ""}), FAILED, "rejected the token"),
        (f"Bearer {TOKEN}\r\n".encode(), FAILED, "no answer"),
    ],
    ids=["missing", "old console", "other server", "not JSON", "wrong token", "not HTTP"],
)
def test_a_failure_is_explained_without_the_token(answer, code, words):
    with http_remote() as console:
        console.answers(answer)
        stop = failure(console.url)
    assert (stop.code, words in stop.message) == (code, True)


def test_a_write_says_whether_it_may_have_happened():
    with http_remote() as console:
        console.answers(b"")
        assert "may have been written" in failure(console.url, writes=True).message
        assert len(console.seen) == 1
    with dead_remote() as url:
        assert "may have been written" not in failure(url, writes=True).message


def test_a_rate_limited_request_is_sent_again_and_loopback_skips_the_proxy(monkeypatch):
    with http_remote() as console, http_remote() as proxy:
        monkeypatch.setenv("http_proxy", proxy.url)
        monkeypatch.setenv("no_proxy", "")
        console.answers(reply(429, retry_after="0"), reply(200, FINE))
        assert ApiConnection(console.url, None).get(Reply[int], "/x", {}).data == 7
        assert (len(console.seen), proxy.seen) == (2, [])


def test_a_connection_that_is_closed_during_a_large_request_names_the_size_limit():
    def refuse():
        with server.accept()[0] as line:
            line.recv(1_000)

    with socket.create_server(("127.0.0.1", 0)) as server:
        threading.Thread(target=refuse, daemon=True).start()
        api = ApiConnection(f"http://127.0.0.1:{server.getsockname()[1]}", None)
        with pytest.raises(Stop, match=r"30,000,014 bytes.*REQUEST_BYTES_MAX") as caught:
            api.post(Reply[int], "/x", BulkRun(reason="r" * 30_000_000), writes=True)
    assert caught.value.code == USAGE
    with dead_remote() as url, pytest.raises(Stop, match="no answer"):
        ApiConnection(url, None).post(Reply[int], "/x", BulkRun(reason="r" * 100_000), writes=True)


def test_an_overlong_id_is_named_before_a_selection_is_sent():
    with http_remote() as console:
        with pytest.raises(Refused, match="too long for an id"):
            ApiRewinds(ApiConnection(console.url, None)).preview(Selection(ids=("x" * 2_000,)), "ann")
        assert console.seen == []
