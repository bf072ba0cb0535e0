import contextlib
import socket
import ssl
import subprocess
import sys
import time

import pytest
import stripe
from tests.services.catalog import github_mock, slack_mock
from tests.services.catalog.servers import Front, Request, forwarding_to
from tests.services.catalog.stripe_double.api import StripeDouble
from tests.services.catalog.vendors import VENDORS, Shop

from amends.integrations import intercept
from amends.local.servers.readiness import answers
from amends.testing import Sandbox


@pytest.fixture(autouse=True)
def _no_stripe_certificates(monkeypatch):
    """Skip the authorities that each Stripe client loads when it is created. These tests send only plain HTTP."""
    load = ssl.SSLContext.load_verify_locations

    def load_unless_stripes(context, cafile=None, capath=None, cadata=None):
        if cafile != stripe.ca_bundle_path:
            load(context, cafile, capath, cadata)

    monkeypatch.setattr(ssl.SSLContext, "load_verify_locations", load_unless_stripes)


@pytest.fixture(scope="session")
def localstripe():
    with socket.create_server(("127.0.0.1", 0)) as free:
        port = free.getsockname()[1]
    with subprocess.Popen([sys.executable, "-m", "amends.local.story.payments", str(port)]) as process:
        try:
            deadline = time.monotonic() + 120
            while not answers(port):
                assert process.poll() is None
                assert time.monotonic() < deadline
                time.sleep(0.1)
            yield forwarding_to(port)
        finally:
            process.kill()


@pytest.fixture
def vendor(request, monkeypatch):
    """Returns a function that starts the named vendor's service, empty."""
    monkeypatch.setattr(stripe, "enable_telemetry", False)
    with contextlib.ExitStack() as stack:

        def start(name):
            if name == "stripe":
                answer = request.getfixturevalue("localstripe")
                answer(Request("DELETE", "/_config/data", {}, b""))
            else:
                answer = github_mock.GitHub() if name == "github" else slack_mock.Slack()
            return VENDORS[name](stack.enter_context(Front(answer)))

        yield start


@pytest.fixture
def protected():
    """Returns a context manager in which a vendor's SDK is intercepted and a sandbox has its connection."""

    @contextlib.contextmanager
    def protect(service, *more, token=None):
        connections = {service.name: {"url": service.front.url, "token": token or service.token}}
        contracts = [*more, service.name]
        with (
            Sandbox(contracts=contracts, connections=connections) as sandbox,
            intercept(contracts=contracts, hosts={service.host: service.front.url}, unclassified="block"),
        ):
            yield sandbox

    return protect


@pytest.fixture
def hub(vendor):
    service = vendor("github")
    service.mock.ago = 3600
    service.issue()
    service.issue().edit(state="closed", state_reason="completed")
    service.pull()
    service.repo.create_git_ref("refs/heads/spare", github_mock.MAIN)
    service.mock.ago = 0
    return service


@pytest.fixture
def slack(vendor):
    return vendor("slack")


@pytest.fixture
def shop(monkeypatch):
    monkeypatch.setattr(stripe, "enable_telemetry", False)
    with Front(StripeDouble()) as front:
        yield Shop(front)
