"""Fixtures that spare tests the fixed costs of HTTP clients and servers."""

import socketserver
import ssl

import certifi
import pytest


@pytest.fixture
def no_public_certificates(monkeypatch):
    """Trust no public authority. A client loads them all when it is created, even if it only sends plain HTTP."""
    load = ssl.SSLContext.load_verify_locations

    def load_unless_public(context, cafile=None, capath=None, cadata=None):
        if cafile != certifi.where():
            load(context, cafile, capath, cadata)

    for name in ("SSL_CERT_FILE", "SSL_CERT_DIR"):
        monkeypatch.delenv(name, raising=False)
    monkeypatch.setattr(ssl.SSLContext, "load_verify_locations", load_unless_public)
    monkeypatch.setattr(ssl.SSLContext, "set_default_verify_paths", lambda context: None)


@pytest.fixture
def quick_shutdown(monkeypatch):
    """Let the standard library's servers notice a shutdown after 10 ms instead of half a second."""
    monkeypatch.setattr(socketserver.BaseServer.serve_forever, "__defaults__", (0.01,))
