"""`HttpRefusal`, with the errors that real clients raise."""

import asyncio
import contextlib
import socket
import threading
import urllib.error
import urllib.request
from http.server import BaseHTTPRequestHandler, ThreadingHTTPServer

import aiohttp
import httpx
import httpx2
import pytest
import requests
from tests.support.remote_services import dead_remote
from urllib3 import Retry

from amends.producers import workflow
from amends.producers.testing import memory_runtime
from amends.testing import Sandbox
from amends.tools import ContractError, HttpRefusal, compensable, contract, irreversible
from amends.tools.contracts.catalog import Catalog
from amends.tools.overrides.from_data import contract_from

pytestmark = pytest.mark.usefixtures("no_public_certificates")

ERRORS = (
    requests.HTTPError,
    httpx.HTTPStatusError,
    httpx2.HTTPStatusError,
    aiohttp.ClientResponseError,
    urllib.error.HTTPError,
)
DISCONNECT, HUGE_HEADER = "disconnect", "huge header"


class Service(BaseHTTPRequestHandler):
    def do_POST(self):
        if (status := self.server.statuses.pop(0)) == DISCONNECT:
            return
        self.send_response(200 if status == HUGE_HEADER else status)
        self.send_header("Set-Cookie", "a=" + "b" * (20_000 if status == HUGE_HEADER else 1))
        self.send_header("Location", self.server.location)
        self.send_header("Content-Length", "0")
        self.end_headers()

    def do_GET(self):
        self.do_POST()

    def do_DELETE(self):
        self.do_POST()

    def log_message(self, *_):
        pass


@pytest.fixture(scope="module")
def service():
    with ThreadingHTTPServer(("127.0.0.1", 0), Service) as server:
        server.url = f"http://127.0.0.1:{server.server_port}"
        server.location = "/next"
        threading.Thread(target=server.serve_forever, args=(0.01,)).start()
        yield server
        server.shutdown()


def with_requests(method, url, retries=0):
    with requests.Session() as session:
        session.trust_env = False
        session.mount("http://", requests.adapters.HTTPAdapter(max_retries=retries))
        session.request(method, url).raise_for_status()


def with_httpx2(method, url):
    httpx2.request(method, url, follow_redirects=True, trust_env=False).raise_for_status()


def with_httpx(method, url):
    httpx.request(method, url, follow_redirects=True, trust_env=False).raise_for_status()


def with_aiohttp(method, url):
    async def send():
        async with aiohttp.request(method, url, raise_for_status=True):
            pass

    asyncio.run(send())


def with_urllib(method, url):
    try:
        urllib.request.build_opener(urllib.request.ProxyHandler({})).open(urllib.request.Request(url, method=method))
    except urllib.error.HTTPError as error:
        error.close()
        raise


def record(send, refused_by=(HttpRefusal,), errors=ERRORS):
    call = irreversible("shop.order", refused_by=refused_by)(send)
    with memory_runtime() as memory, pytest.raises(errors) as raised, workflow("w"):
        call()
    status = memory.ledger.steps("w")[-1].status
    assert call.tool.refuses(raised.value) == (status == "FAILED")  # as a compensator judges a re-send
    return status


@pytest.mark.parametrize("client", [with_requests, with_httpx, with_httpx2, with_aiohttp, with_urllib])
@pytest.mark.parametrize(
    ("method", "statuses", "outcome"),
    [
        *(("POST", [status], "FAILED") for status in (400, 429)),
        *(("POST", [status], "UNKNOWN") for status in (408, 409, 499, 500)),
        ("POST", [303, 404], "UNKNOWN"),
        ("POST", [307, 404], "UNKNOWN"),
        ("GET", [404], "UNKNOWN"),
    ],
)
def test_only_a_conclusive_response_to_a_write_is_a_refusal(service, client, method, statuses, outcome):
    service.statuses = list(statuses)
    assert record(lambda: client(method, service.url)) == outcome


CLIENTS = [with_requests, with_httpx, with_httpx2, with_aiohttp, with_urllib]
NO_RESPONSE = (OSError, httpx.TransportError, httpx2.TransportError, aiohttp.ClientConnectionError)


@pytest.mark.parametrize("client", CLIENTS)
@pytest.mark.parametrize(("method", "outcome"), [("POST", "FAILED"), ("GET", "UNKNOWN")])
def test_a_write_whose_connection_is_refused_had_no_effect(client, method, outcome):
    with dead_remote() as url:
        assert record(lambda: client(method, url), errors=NO_RESPONSE) == outcome


@pytest.mark.parametrize("client", CLIENTS)
def test_a_write_whose_tls_handshake_fails_had_no_effect(service, client):
    assert record(lambda: client("POST", service.url.replace("http", "https")), errors=NO_RESPONSE) == "FAILED"


@pytest.mark.parametrize("client", CLIENTS)
def test_a_write_to_an_unknown_name_had_no_effect(client, monkeypatch):
    def look_up(*_, **__):
        raise socket.gaierror(socket.EAI_NONAME, "Name or service not known")

    monkeypatch.setattr(socket, "getaddrinfo", look_up)
    monkeypatch.setattr(aiohttp.connector, "DefaultResolver", aiohttp.ThreadedResolver)
    assert record(lambda: client("POST", "http://shop.invalid"), errors=NO_RESPONSE) == "FAILED"


@pytest.mark.parametrize("client", [with_requests, with_httpx, with_httpx2])
def test_a_refused_connection_after_the_tools_own_lost_try_proves_nothing(service, client):
    def send():
        try:
            client("POST", service.url)
        except NO_RESPONSE:
            with dead_remote() as url:
                client("POST", url)

    service.statuses = [DISCONNECT]
    assert record(send, errors=NO_RESPONSE) == "UNKNOWN"


@pytest.mark.parametrize("client", CLIENTS)
def test_a_broken_connection_proves_nothing(service, client):
    service.statuses = [DISCONNECT]
    assert record(lambda: client("POST", service.url), errors=NO_RESPONSE) == "UNKNOWN"


@pytest.mark.parametrize("client", CLIENTS)
@pytest.mark.parametrize("status", [303, 307])
def test_a_refused_connection_after_a_redirect_proves_nothing(service, client, status, monkeypatch):
    service.statuses = [status]
    with dead_remote() as url:
        monkeypatch.setattr(service, "location", url)
        assert record(lambda: client("POST", service.url), errors=NO_RESPONSE) == "UNKNOWN"


@pytest.mark.parametrize(
    "send",
    [lambda url: with_requests("POST", url, Retry(1, allowed_methods=None)), lambda url: with_aiohttp("PUT", url)],
)
def test_a_refused_connection_after_a_hidden_try_proves_nothing(send):
    def take_one_request():
        link, _ = listener.accept()
        listener.shutdown(socket.SHUT_RDWR)  # it keeps the port, and refuses the next connection
        with contextlib.closing(link):
            link.recv(65_536)

    with socket.create_server(("127.0.0.1", 0)) as listener:
        url = f"http://127.0.0.1:{listener.getsockname()[1]}"
        threading.Thread(target=take_one_request).start()
        assert record(lambda: send(url), errors=NO_RESPONSE) == "UNKNOWN"


@pytest.mark.parametrize("option", ["refused_by", "refused_for_good_by"])
def test_a_refund_without_a_key_is_sent_again_if_it_was_never_sent(service, option):
    service.statuses = [200]
    with dead_remote() as dead:
        urls = [dead, service.url]
        charge = compensable("shop.charge")(lambda: None)
        charge.undo(**{option: (HttpRefusal,)})(lambda: with_httpx("POST", urls.pop(0)))
        with Sandbox() as box, box.failing_workflow():
            charge()
    assert (service.statuses, box.incidents()) == ([], [])


def test_the_refusal_of_a_hidden_retry_proves_nothing(service):
    service.statuses, retry = [503, 400], Retry(1, allowed_methods=None, status_forcelist=[503])
    assert record(lambda: with_requests("POST", service.url, retry)) == "UNKNOWN"
    assert service.statuses == []


@pytest.mark.parametrize(("method", "statuses"), [("DELETE", [DISCONNECT, 404]), ("POST", [HUGE_HEADER])])
def test_a_4xx_that_aiohttp_raises_after_the_service_acted_proves_nothing(service, method, statuses):
    service.statuses = list(statuses)
    assert record(lambda: with_aiohttp(method, service.url)) == "UNKNOWN"
    assert service.statuses == []


@pytest.mark.parametrize("client", [with_requests, with_httpx, with_httpx2, with_urllib])
def test_other_clients_send_a_delete_once_so_its_refusal_counts(service, client):
    service.statuses = [403]
    assert record(lambda: client("DELETE", service.url)) == "FAILED"


def test_an_sdks_error_does_not_match_although_it_extends_that_of_a_client(service):
    class SdkError(requests.HTTPError):
        pass

    def call_sdk():
        try:
            with_requests("POST", service.url)
        except requests.HTTPError as error:
            raise SdkError(response=error.response) from None

    service.statuses = [400]
    assert record(call_sdk) == "UNKNOWN"


def test_it_applies_only_where_listed_and_a_file_lists_it_by_name(service):
    service.statuses = [400, 400]
    named = contract_from("a", {"effect": "irreversible", "refused_by": ["amends.tools.HttpRefusal"]}).refused_by
    assert record(lambda: with_httpx("POST", service.url), ()) == "UNKNOWN"
    assert record(lambda: with_httpx("POST", service.url), named) == "FAILED"


@pytest.mark.parametrize(
    ("option", "status", "is_retried"),
    [
        ("refused_by", 400, True),
        ("refused_by", 502, False),
        ("refused_for_good_by", 400, False),
        ("refused_for_good_by", 429, True),
    ],
)
def test_a_refund_without_a_key_is_sent_again_only_after_a_temporary_refusal(service, option, status, is_retried):
    service.statuses = [status, 200]
    charge = compensable("shop.charge")(lambda: None)
    charge.undo(**{option: (HttpRefusal,)})(lambda: with_httpx("POST", service.url))
    with Sandbox() as box, box.failing_workflow():
        charge()
    assert (service.statuses, len(box.incidents())) == (([], 0) if is_retried else ([200], 1))


@pytest.mark.parametrize("kind", [*ERRORS, requests.RequestException, httpx.HTTPError, aiohttp.ClientError])
def test_a_class_that_also_matches_5xx_is_rejected(kind):
    names = [f"{kind.__module__}.{kind.__qualname__}"]
    entry = {"effect": "irreversible", "refused_by": names}
    declarations = [
        lambda: irreversible("a", refused_by=(kind,))(lambda: None),
        lambda: compensable("a")(lambda: None).undo(refused_by=(kind,))(lambda: None),
        lambda: compensable("a")(lambda: None).undo(refused_for_good_by=(kind,))(lambda: None),
        lambda: contract("a", effect="irreversible", refused_by=(kind,)).tool,
        lambda: contract_from("a", entry),
        lambda: Catalog([{"tools": {"a": entry}}]).resolve("a"),
    ]
    for declare in declarations:
        with pytest.raises(ContractError, match=r"matches a 5xx.*List amends\.tools\.HttpRefusal instead"):
            declare()
