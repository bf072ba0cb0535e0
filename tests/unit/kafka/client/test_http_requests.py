"""The shared HTTP client against servers on loopback."""

import itertools
import threading

import pytest
from tests.support.remote_services import dead_remote, http_remote, reply
from tests.support.scripted_model import running_model

from amends.common.http_requests import NoResponseError, send_request


@pytest.mark.parametrize("status", [200, 302, 307, 404, 503])
def test_every_status_is_returned_and_nothing_is_sent_again(status):
    with http_remote() as remote:
        remote.answers(reply(status, body=b"said", location=f"{remote.url}/elsewhere"))
        response = send_request(f"{remote.url}/first", b"{}", {"Authorization": "Bearer t"}, timeout_s=60)
    assert (response.status, response.body, remote.requests) == (status, b"said", ["POST /first"])


@pytest.mark.parametrize(("bytes_max", "body", "is_cut"), [(None, b"abc", False), (3, b"abc", False), (2, b"ab", True)])
def test_a_long_body_is_truncated_and_marked(bytes_max, body, is_cut):
    with http_remote() as remote:
        remote.answers(reply(200, body=b"abc"))
        response = send_request(remote.url, timeout_s=60, bytes_max=bytes_max)
    assert (response.body, response.is_cut) == (body, is_cut)


@pytest.mark.parametrize("bytes_max", [None, 100])
def test_a_body_that_ends_before_its_length_is_no_response(bytes_max):
    with http_remote() as remote:
        remote.answers(b"HTTP/1.1 200 OK\r\nContent-Length: 9\r\n\r\nabc")
        with pytest.raises(NoResponseError) as raised:
            send_request(remote.url, timeout_s=20, bytes_max=bytes_max)
    assert str(raised.value) == "IncompleteRead"


def test_the_timeout_ends_a_body_that_keeps_trickling():
    over = threading.Event()
    with running_model() as server:
        server.chunks = itertools.takewhile(lambda _: not over.wait(0.01), itertools.repeat(b" "))
        with pytest.raises(NoResponseError) as raised:
            send_request(server.url, b"{}", timeout_s=0.3)
        over.set()
    assert isinstance(raised.value.cause, TimeoutError)


def test_an_error_says_whether_the_request_may_have_arrived():
    with dead_remote() as url, pytest.raises(NoResponseError) as refused:
        send_request(url, timeout_s=60)
    with http_remote() as remote:
        remote.answers(b"")
        with pytest.raises(NoResponseError) as dropped:
            send_request(remote.url, timeout_s=60)
    assert (refused.value.was_sent, dropped.value.was_sent) == (False, True)


def test_an_error_does_not_quote_an_invalid_header():
    with dead_remote(listens=True) as url, pytest.raises(NoResponseError) as raised:
        send_request(url, headers={"Authorization": "Bearer hush\nx"}, timeout_s=60)
    assert (str(raised.value), raised.value.was_sent) == ("ValueError", False)
