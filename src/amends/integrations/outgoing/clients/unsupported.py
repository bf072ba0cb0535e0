"""Warns of the clients that amends cannot intercept.

A known library, such as pycurl, curl_cffi or Tornado's client, is reported when it is loaded, before or after
`intercept`. `http.client` is always loaded, so it is reported when it writes to an intercepted host. That also covers
the libraries built on it, such as httplib2.
"""

from __future__ import annotations

import contextlib
import http.client
import logging
import sys
from collections.abc import Callable, Sequence
from importlib.machinery import PathFinder
from typing import Any

from amends.integrations._patching import patch
from amends.integrations.outgoing.boto.coverage import find_unclassified_policy
from amends.integrations.outgoing.clients.layers import is_handled_above
from amends.integrations.outgoing.planning import READS, is_own_request
from amends.integrations.outgoing.registry import active
from amends.integrations.outgoing.routing import parse_target
from amends.integrations.outgoing.steps import is_exempt

logger = logging.getLogger(__name__)

_HTTP_CLIENTS = (
    *("aiosonic", "curl_cffi", "geventhttpclient", "niquests", "primp", "pycurl", "pyqwest", "rnet"),
    *("tornado.httpclient", "twisted.web.client"),
)
_AWS_CLIENTS = ("deltalake", "obstore", "opendal", "pyarrow._s3fs", "s3torchconnector")

_warned: set[tuple[str, str]] = set()


def install() -> Callable[[], None]:
    """Watch imports and `http.client`, and return the function that stops doing so."""
    watcher: Any = _ImportWatcher()
    unpatch = patch((http.client.HTTPConnection, "putrequest", _put_request))
    sys.meta_path.insert(0, watcher)

    def uninstall() -> None:
        unpatch()
        _warned.clear()
        sys.meta_path = [each for each in sys.meta_path if each is not watcher]  # an import may be reading the list

    return uninstall


def warn_of_loaded_clients() -> None:
    """Warn of each known library that has been imported already."""
    for name in (*_HTTP_CLIENTS, *_AWS_CLIENTS):
        if sys.modules.get(name) is not None:
            _warn_of_library(name)


class _ImportWatcher:
    """A finder that finds nothing, and only notices which modules are being imported."""

    def find_spec(self, name: str, path: Sequence[str] | None = None, target: object = None) -> None:
        # SDKs try to import clients that are not installed.
        if (name in _HTTP_CLIENTS or name in _AWS_CLIENTS) and PathFinder.find_spec(name, path) is not None:
            _warn_of_library(name)


def _warn_of_library(name: str) -> None:
    services = [] if name in _AWS_CLIENTS else sorted({host for rules in active() for host in rules.router.hosts})
    if find_unclassified_policy() is not None:
        services.append("AWS")
    if services:
        _warn(name, "is loaded", ", ".join(services))


def _put_request(original: Any, connection: Any, method: str, url: str, *arguments: Any, **options: Any) -> Any:
    if not is_handled_above() and str(method).upper() not in READS:
        with contextlib.suppress(AttributeError):  # a subclass may have no address
            _warn_of_write(connection, str(url))
    return original(connection, method, url, *arguments, **options)


def _warn_of_write(connection: Any, url: str) -> None:
    if "://" not in url.partition("?")[0]:  # a request through a proxy has the whole URL
        host = connection._tunnel_host or connection.host
        port = connection._tunnel_port or connection.port
        scheme = "https" if connection.default_port == http.client.HTTPS_PORT else "http"
        url = f"{scheme}://{f'[{host}]' if ':' in host else host}:{port}"
    target = parse_target(url)
    is_intercepted = target is not None and any(target.host in rules.router.hosts for rules in active())
    if target is not None and is_intercepted and not is_exempt() and not is_own_request():
        _warn("http.client", "is sending a write", target.host)


def _warn(library: str, event: str, services: str) -> None:
    if (library, services) not in _warned:
        _warned.add((library, services))
        logger.warning(
            "%s %s, but amends cannot intercept it. Its requests to %s are neither recorded nor undone; send them with "
            "an intercepted client, such as httpx or boto3, or from a declared tool.",
            *(library, event, services),
        )
