"""A moto server, and an environment in which every AWS client reaches only that server."""

import os
import uuid
from contextlib import closing

import boto3
import pytest
from tests.support.moto_server import aws_environment, running_moto


@pytest.fixture(scope="session")
def emulator():
    with running_moto() as moto:
        yield moto


@pytest.fixture
def moto(emulator, monkeypatch):
    for name in [name for name in os.environ if name.startswith("AWS_")]:
        monkeypatch.delenv(name)
    for name, value in aws_environment(emulator.url).items():
        monkeypatch.setenv(name, value)
    yield emulator
    unused, emulator.faults[:] = list(emulator.faults), []
    assert not unused, "a fault never happened"


@pytest.fixture(scope="session")
def session():
    """A shared session, because each one loads the services' models again."""
    return boto3.Session("testing", "not-a-real-secret-key", region_name="us-east-1")


@pytest.fixture
def s3(moto, session):
    with closing(session.client("s3")) as client:
        yield client


@pytest.fixture
def bucket(s3):
    name = f"n{uuid.uuid4().hex[:12]}"
    s3.create_bucket(Bucket=name)
    return name
