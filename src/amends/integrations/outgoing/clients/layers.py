"""Keeps a request that passes through several libraries, such as requests and urllib3, from being handled twice."""

from __future__ import annotations

from collections.abc import Iterator
from contextlib import contextmanager
from contextvars import ContextVar

_is_handled: ContextVar[bool] = ContextVar("amends_request_is_handled", default=False)


@contextmanager
def handled_above() -> Iterator[None]:
    """Tell the libraries below that the request which this block sends has been planned and counted."""
    token = _is_handled.set(True)
    try:
        yield
    finally:
        _is_handled.reset(token)


def is_handled_above() -> bool:
    """Return whether an intercepted library is using the caller as its transport."""
    return _is_handled.get()
