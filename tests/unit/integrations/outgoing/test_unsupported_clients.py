"""A client that amends cannot intercept is pointed out, whenever it is imported."""

import http.client
import importlib
import sys
from contextlib import closing, suppress

import aiohttp
import pytest

from amends.producers import workflow


@pytest.fixture
def pycurl(tmp_path, monkeypatch):
    """Makes an empty module importable under the name of a known client."""
    (tmp_path / "pycurl.py").touch()
    monkeypatch.syspath_prepend(tmp_path)
    monkeypatch.delitem(sys.modules, "pycurl", raising=False)
    yield
    sys.modules.pop("pycurl", None)


@pytest.mark.parametrize("is_early", [True, False])
def test_a_known_client_is_reported_once_in_either_order(rig, pycurl, caplog, is_early):
    rig.interception.remove()
    if is_early:
        importlib.import_module("pycurl")
    assert "pycurl" not in caplog.text
    rig.intercept()
    importlib.import_module("pycurl")
    assert caplog.text.count("pycurl is loaded, but amends cannot intercept it. Its requests to 127.0.0.1:") == 1


def test_a_failed_import_is_not_reported(rig, caplog):
    with suppress(ImportError):
        importlib.import_module("aiosonic")
    assert ("aiosonic" in caplog.text) == ("aiosonic" in sys.modules)


def test_a_write_with_http_client_is_reported_once(rig, caplog):
    for method, warnings in (("GET", 0), ("POST", 1), ("POST", 1)):
        with closing(http.client.HTTPConnection(rig.service.url.removeprefix("http://"))) as connection:
            connection.request(method, "/orders")
            connection.getresponse().read()
        assert caplog.text.count("http.client is sending a write") == warnings


def test_intercepted_clients_and_undos_are_not_reported(each, caplog):
    with each.sandbox.failing_workflow():
        each.send()
    assert (each.service.deleted, "http.client" in caplog.text) == (1, False)


def test_a_release_that_cannot_be_patched_is_reported_and_the_other_clients_still_work(rig, caplog, monkeypatch):
    monkeypatch.setattr(aiohttp.ClientSession, "__init__", lambda self, base_url=None: None)  # it has no middlewares
    rig.intercept()
    with workflow("w"):
        rig.send()
    assert "cannot intercept the installed release of aiohttp" in caplog.text
    assert rig.steps() == [["SUCCEEDED"]]
