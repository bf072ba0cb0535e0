"""Passes an intercepted request's credentials to the pre-flight gate, so that it checks the real ones."""

from __future__ import annotations

from collections.abc import Iterator
from contextlib import contextmanager
from contextvars import ContextVar
from dataclasses import dataclass, field


@dataclass(frozen=True, slots=True)
class Caller:
    """The base URL of a request, which is the only place to which its `Authorization` header may be sent."""

    base_url: str
    authorization: str = field(repr=False)


current_caller: ContextVar[Caller | None] = ContextVar("amends_caller", default=None)


@contextmanager
def calling_as(base_url: str, authorization: str | None) -> Iterator[None]:
    """Return a block around the recording of one request."""
    token = current_caller.set(Caller(base_url, authorization) if authorization else None)
    try:
        yield
    finally:
        current_caller.reset(token)
