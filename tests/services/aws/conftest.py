"""One moto server for all AWS tests. Every client, also those of the handlers, is configured to reach only it."""

import functools
import os
import uuid

import boto3
import botocore.config
import pytest
from moto.core import responses
from tests.support.moto_server import aws_environment, running_moto

from amends.integrations import intercept
from amends.testing import Sandbox
from amends.tools.calling.exemption import exempt


@pytest.fixture(scope="session")
def shared_moto():
    with pytest.MonkeyPatch.context() as patch, running_moto() as moto:
        # moto inspects all the methods of a service for each request.
        patch.setattr(responses, "method_names_from_class", functools.cache(responses.method_names_from_class))
        yield moto


@pytest.fixture(scope="session")
def session():
    return boto3.Session("testing", "not-a-real-secret-key", region_name="us-east-1")


@pytest.fixture
def moto(shared_moto, monkeypatch):
    for name in [name for name in os.environ if name.startswith("AWS_")]:
        monkeypatch.delenv(name)
    for name, value in aws_environment(shared_moto.url).items():
        monkeypatch.setenv(name, value)
    monkeypatch.setattr("botocore.endpoint.time", type("NoBackoff", (), {"sleep": staticmethod(lambda _: None)}))
    monkeypatch.setattr("amends.integrations.catalog.aws.visibility.REMOVAL_DELAY_S", 0)  # moto's listings never lag
    monkeypatch.setenv("MOTO_EC2_LOAD_DEFAULT_AMIS", "false")  # each region would create hundreds of images
    shared_moto.requests.clear()
    yield shared_moto
    unused, shared_moto.faults[:] = list(shared_moto.faults), []
    assert not unused, "a fault never happened"


@pytest.fixture
def connect(moto, session):
    """Return a function that creates a client, which makes one try unless told otherwise."""
    clients = []

    def create(service, tries=1, resource=False, **options):
        config = botocore.config.Config(retries={"total_max_attempts": tries, "mode": "standard"})
        made = (session.resource if resource else session.client)(
            service, **{"endpoint_url": moto.url, "config": config, **options}
        )
        clients.append(made.meta.client if resource else made)
        return made

    yield create
    for client in clients:
        client.close()


@pytest.fixture
def sandbox(moto):
    with Sandbox() as opened, intercept(contracts=["aws"]):
        yield opened


@pytest.fixture
def name():
    return f"n{uuid.uuid4().hex[:12]}"


@pytest.fixture
def bucket(connect, name):
    with exempt():
        connect("s3").create_bucket(Bucket=name)
    return name
