"""Decides whether an object that a retry creates anew stands for the one that the first try used.

After a call without an id raises, times out or is cancelled with an unknown outcome, the next equal call without an id
is its retry, also after a resume, and gets the same idempotency key. Only then are unrecorded objects such as `self`
compared. In doubt, two objects differ: a wrong match would give one customer's call the key of another's. Libraries are
recognised by name and never imported.

A retry is sent as a separate call, with a logged warning, in these cases:

- The service takes no key, or the key has expired.
- The agent has called the undo's `agent_tool` in between.
- `self`, or an argument that cannot be recorded, is an object with other state. A new object of the same class counts
  as the same if its attributes match. So does an httpx, requests, aiohttp, Stripe or SQLAlchemy client with the same
  destination and credentials. Create other clients outside the retried code, or mark them `NotRecorded`.

If both calls took effect, a `duplicate_effect` incident opens when the workflow succeeds. A rollback undoes both.
`repeatable=True` makes every call a separate one.
"""

from __future__ import annotations

from operator import attrgetter
from typing import Any

from amends.tools.runner import Unrecorded

_DEPTH_MAX = 8
_IMMUTABLE_TYPE = 1 << 8  # a flag of classes that are written in C
_LOCKS = ("_thread.lock", "_thread.RLock")
_HTTPX = attrgetter("base_url", "headers", "params", "auth", "cookies")

_DESTINATIONS = {
    ("aiohttp", "ClientSession"): attrgetter("_base_url", "headers", "auth", "cookie_jar._cookies"),
    ("httpx", "AsyncClient"): _HTTPX,
    ("httpx", "Client"): _HTTPX,
    ("requests", "Session"): attrgetter("headers", "params", "auth", "cookies", "cert"),
    ("sqlalchemy", "AsyncConnection"): attrgetter("engine", "sync_connection"),
    ("sqlalchemy", "AsyncSession"): attrgetter("sync_session"),
    ("sqlalchemy", "Connection"): attrgetter("engine", "_execution_options"),
    ("sqlalchemy", "Session"): attrgetter("bind", "info"),
    ("stripe", "StripeClient"): attrgetter("_requestor._options"),
}
"""What says where a client's requests go, and as whom. Its other state changes with use."""


def are_equivalent(ours: Unrecorded, others: Unrecorded) -> bool:
    """Return whether the objects are pairwise equal, or of one class and with equivalent state."""
    try:
        return _match((ours.kinds, ours.held), (others.kinds, others.held), {}, 0)
    except Exception:  # `==` and properties run user code
        return False


def _match(one: Any, other: Any, seen: dict[tuple[int, int], object], depth: int) -> bool:
    kind = type(one)
    if one is other:
        return True
    if kind is not type(other) or depth > _DEPTH_MAX:
        return False
    if kind in (list, tuple):
        return len(one) == len(other) and all(_match(a, b, seen, depth) for a, b in zip(one, other, strict=True))
    if kind is dict:
        return one.keys() == other.keys() and all(_match(one[key], other[key], seen, depth) for key in one)
    if f"{kind.__module__}.{kind.__name__}" in _LOCKS or (one == other) is True or (id(one), id(other)) in seen:
        return True
    seen[id(one), id(other)] = one, other  # a cycle adds no difference; holding the pair keeps its ids unique
    state = _state(one)
    return state is not None and _match(state, _state(other), seen, depth + 1)


def _state(value: Any) -> tuple[object, ...] | None:
    """Return what distinguishes an object from others of its class, or None if that cannot be seen."""
    kind: Any = type(value)
    if (read := _DESTINATIONS.get((kind.__module__.partition(".")[0], kind.__name__))) is not None:
        return (read(value),)
    if (row := getattr(value, "__dict__", {}).get("_sa_instance_state")) is not None:
        return None if row.key is None else (row.key,)
    if kind is object or kind.__new__ is not object.__new__:
        return None
    if any(base.__flags__ & _IMMUTABLE_TYPE for base in kind.__mro__[:-1] if base.__module__ != "typing"):
        return None
    return (object.__getstate__(value),)
