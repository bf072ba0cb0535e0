"""Checks of a request's host, origin and return URL. No I/O."""

from __future__ import annotations

import re
from ipaddress import ip_address
from urllib.parse import urlsplit

from amends.console.access_settings import AccessSettings
from amends.schemas.inputs.hosts import is_loopback

_HOST = re.compile(r"(?:([\w.-]+)|\[([0-9a-fA-F:.]+)\])(?::\d{1,5})?", re.ASCII)
_LOCAL_PATH = re.compile(r"/(?!/)[!-\[\]-~]{0,2000}")  # no backslash, which browsers read as a slash


def is_allowed_host(header: str, settings: AccessSettings) -> bool:
    """Return whether a Host header names this console, and not a domain that was rebound to its address."""
    match = _HOST.fullmatch(header)
    if match is None:
        return False
    host = (match[1] or match[2]).lower()
    if is_loopback(host) or host in settings.allowed_hosts or host == urlsplit(settings.public_url or "").hostname:
        return True
    try:
        ip_address(host)
    except ValueError:
        return False
    return settings.has_login  # an address cannot be rebound, and health probes and Prometheus use one


def is_cross_origin(origin: str | None, fetch_site: str | None, host: str, own_url: str | None) -> bool:
    """Return whether a browser says that another origin, even another port of this host, caused the request."""
    if fetch_site is not None and fetch_site not in ("same-origin", "none"):
        return True
    if origin is None or (origin == "null" and fetch_site == "same-origin"):  # a proxy may set `no-referrer`
        return False
    own = (f"http://{host}", f"https://{host}", own_url or "")
    return origin.lower() not in {url.lower() for url in own if url}


def safe_return_path(wanted: str | None) -> str:
    """Return `wanted` if it is a page of this console to open after a login, and otherwise the overview."""
    is_safe = wanted and _LOCAL_PATH.fullmatch(wanted) and not wanted.startswith(("/login", "/logout"))
    return wanted if wanted and is_safe else "/"
