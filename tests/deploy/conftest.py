"""Gives the chart's tests a helm."""

import shutil
from pathlib import Path

import pytest
from tests.deploy.rendered import Helm

from amends.local.servers.downloads import Download, download_program

HELM = Download("helm", ("kubernetes-helm==3.19.0",), "put helm on the PATH")


@pytest.fixture(scope="session")
def helm() -> Helm:
    """The helm on the PATH, or else conda-forge's."""
    found = shutil.which("helm")
    return Helm(Path(found) if found else download_program(HELM, "bin/helm"))
