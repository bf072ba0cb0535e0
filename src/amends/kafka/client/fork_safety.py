"""Fork-safe subclasses of the confluent-kafka clients. Create clients only through these classes.

Destroying a client waits for its threads. Those threads do not exist in a forked child, so there the wait never ends.
The child's garbage collector can trigger this at any time, even for a client that the parent had stopped using. Every
client that is alive at a fork is therefore leaked deliberately in the child.
"""

from __future__ import annotations

import ctypes
import os
import weakref
from typing import Any

import confluent_kafka
import confluent_kafka.admin

from amends.kafka.client.scheduling import without_preemption


class Producer(confluent_kafka.Producer):
    """A producer that is never destroyed in a forked child."""

    def __init__(self, options: dict[str, Any], **more: Any) -> None:
        _require_token(options)
        with without_preemption():
            super().__init__(options, **more)
        _HANDLES.add(self)


class Consumer(confluent_kafka.Consumer):
    """A consumer that is never destroyed in a forked child."""

    def __init__(self, options: dict[str, Any], **more: Any) -> None:
        _require_token(options)
        with without_preemption():
            super().__init__(options, **more)
        _HANDLES.add(self)


class AdminClient(confluent_kafka.admin.AdminClient):
    """An admin client that is never destroyed in a forked child."""

    def __init__(self, options: dict[str, Any], **more: Any) -> None:
        _require_token(options)
        super().__init__(options, **more)
        _HANDLES.add(self)


def _require_token(options: dict[str, Any]) -> None:
    """Raise the token callback's own error. Without a token, a new client blocks for 10 s and then names no cause."""
    if callback := options.get("oauth_cb"):
        callback(None)


def leak_reference(thing: object) -> None:
    """Add a reference that is never released, so that the object is never destroyed."""
    ctypes.pythonapi.Py_IncRef(ctypes.py_object(thing))


_HANDLES: weakref.WeakSet[Producer | Consumer | AdminClient] = weakref.WeakSet()


def _after_fork_in_child() -> None:
    for handle in list(_HANDLES):
        leak_reference(handle)
    _HANDLES.clear()


os.register_at_fork(after_in_child=_after_fork_in_child)
