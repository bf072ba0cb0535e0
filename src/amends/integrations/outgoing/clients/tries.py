"""Counts the tries of a client that retries by itself, leaving out those that certainly had no effect."""

from __future__ import annotations

from collections.abc import Callable, Iterator
from contextlib import contextmanager

from amends.integrations.outgoing.responses import is_refusal
from amends.integrations.outgoing.transfer import current_trace
from amends.tools.http_errors import is_unsent


@contextmanager
def counting_try() -> Iterator[Callable[[int], None]]:
    """Count the block as one try. It passes its response's status to the yielded function.

    A try is taken out of the count if it could not connect, or if it was refused and another try follows.
    """
    trace = current_trace()
    if trace.statuses and is_refusal(trace.statuses[-1]):
        trace.statuses.pop()
        trace.tries -= 1
    trace.tries += 1
    try:
        yield trace.statuses.append
    except Exception as error:
        trace.tries -= is_unsent(error)
        raise
