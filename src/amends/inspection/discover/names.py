"""Suggest effect classes and undos from the names of tools, or from HTTP methods and paths. No I/O.

`get`, `list` and `search` suggest `read_only`, as does an MCP server's `readOnlyHint` for a name without a known verb.
`send` and `delete` suggest `irreversible`. Opposite verbs with the same object, such as `create_issue` and
`close_issue`, suggest an undo.

An OpenAPI operation is named by its `operationId`, and its arguments are its parameters and its body's fields. `GET` is
read-only. `POST /pets` is undone by `DELETE /pets/{id}` or `POST /pets/{id}/cancel`. `PUT`, `PATCH` and `POST
/pets/{id}` change an existing object and get no proposal. These rules apply to the operations that `resources` leaves.
"""

from __future__ import annotations

import re
from collections.abc import Sequence
from functools import lru_cache
from itertools import takewhile

from amends.inspection.discover.model import (
    COMPENSABLE,
    IRREVERSIBLE,
    READ_ONLY,
    FoundTool,
    HttpOperation,
    Suggestion,
)

_REMOVING = ("delete", "remove", "destroy", "drop")
_CANCELLING = ("cancel", "release")
_INVERSES: dict[str, tuple[str, ...]] = {
    **dict.fromkeys(("create", "add", "insert", "make", "upload", "post"), (*_REMOVING, "cancel", "close", "archive")),
    **dict.fromkeys(("book", "reserve", "schedule", "place", "order", "hold", "rent", "allocate"), _CANCELLING),
    **dict.fromkeys(("charge", "pay", "buy", "purchase"), ("refund", "void", "cancel")),
    **dict.fromkeys(("lock", "block", "subscribe", "assign", "install", "publish", "archive", "share", "pin"), ()),
    "register": ("deregister",),
    "provision": ("deprovision", *_REMOVING),
    "activate": ("deactivate",),
    "attach": ("detach",),
    "enable": ("disable",),
    "grant": ("revoke",),
    "open": ("close",),
    "start": ("stop",),
}
READING = frozenset({"get", "list", "read", "search", "find", "fetch", "lookup", "describe", "show", "view", "count"})
_SENDING = frozenset({"send", "notify", "email"})
_OVERWRITING = frozenset({"update", "set", "write", "edit", "put", "patch", "replace", "modify", "rename", "move"})
_UNDOING = frozenset({each for verb, inverses in _INVERSES.items() for each in (*inverses, f"un{verb}")})
_VERBS = frozenset(_INVERSES) | READING | _SENDING | _OVERWRITING | _UNDOING
_ALSO_NOUNS = frozenset({"order", "book", "post", "charge", "list", "email", "refund", "release", "schedule", "place"})
JOINING = frozenset({"and", "or", "then"})
_FILLERS = frozenset({"a", "an", "the", "new", "to", "from", "for", "by", "id"})
_PREPOSITIONS = frozenset({"to", "from", "for", "by", "in", "on", "with", "of", "as", "using", "via"})
_WRAPPERS = frozenset({"request", "intent", "batch", "bulk", "record", "resource", "async", "v"})
_PLUMBING = frozenset(
    {"token", "pretty", "alt", "callback", "field", "xgafv", "key", "quota", "upload", "expand", "dry"}
)

RECORDS = frozenset({"booking", "reservation", "order", "payment", "charge", "confirmation", "transaction"})
"""Words for the record of an action, as in `cancel_booking` for `book_flight`."""

_OVERWRITES = "it seems to overwrite data, so it needs a capture and a restore"
_NO_UNDO = "no tool seems to undo it"


def split_words(name: str) -> list[str]:
    """Split a name in any case style into lowercase words."""
    return [word.lower() for word in re.findall(r"[A-Z]+(?![a-z])|[A-Z]?[a-z]+|\d+|[^\W\d_]+", name)]


def words(name: str) -> list[str]:
    """Split a name into lowercase words, each in the singular."""
    return [_singular(word) for word in split_words(name)]


def word_set(text: str) -> frozenset[str]:
    """Return a vocabulary in the form that `words` gives."""
    return frozenset(words(text))


def _singular(word: str) -> str:
    if word.endswith("ies"):
        return f"{word[:-3]}y"
    if word.endswith(("sses", "xes", "ches", "shes")):
        return word[:-2]
    return word[:-1] if word.endswith("s") and not word.endswith(("ss", "us")) else word


@lru_cache(maxsize=16_384)  # each tool is compared with every other
def verb_and_nouns(name: str) -> tuple[str, frozenset[str]]:
    """Return a name's verb, or "" if it has none that is known, and its other words."""
    parts = words(name)
    verbs = [word for word in parts if word in _VERBS]
    if len(verbs) > 1 and verbs[0] in _ALSO_NOUNS and parts[-1] in _VERBS - _ALSO_NOUNS:
        verbs = parts[-1:]  # as in `order_cancel`
    if verbs:
        parts.remove(verbs[0])
    return verbs[0] if verbs else "", frozenset(parts) - _FILLERS


def find_verb(tool: FoundTool) -> str:
    """Return the verb of a tool's name, or "". In a generated name such as `PostCustomers`, the method is none."""
    verb = verb_and_nouns(tool.name)[0]
    if isinstance(tool.target, HttpOperation) and tool.target.method.lower() in (verb, *split_words(tool.name)[:1]):
        last = split_words(last_segment(tool.target.path))[:1]
        return last[0] if last and last[0] in _VERBS - _ALSO_NOUNS else ""
    return verb


def head_nouns(tool: FoundTool) -> frozenset[str]:
    """Return what a tool's name and path say that it acts on: `template` for `create_email_template_for_user`."""
    name_words = words(tool.name)
    verb = verb_and_nouns(tool.name)[0]
    if verb:
        name_words.remove(verb)
    phrases = [list(takewhile(lambda word: word not in _PREPOSITIONS, name_words))]
    if isinstance(tool.target, HttpOperation):
        phrases.append(words(last_segment(tool.target.path)))
    kept = ([word for word in phrase if word not in _WRAPPERS and not word.isdigit()] for phrase in phrases)
    return frozenset(phrase[-1] for phrase in kept if phrase)


def overwrites(tool: FoundTool) -> bool:
    """Return whether a tool seems to change an object that exists. Some APIs do that with `POST /things/{id}`."""
    verb = find_verb(tool)
    target = tool.target
    if not isinstance(target, HttpOperation):
        return verb in _OVERWRITING
    if target.method != "POST":
        return target.method in ("PUT", "PATCH")
    is_described_so = not _OVERWRITING.isdisjoint(words(tool.description[:40])[:1])
    is_at_object = path_shape(target.path).endswith("{}")
    return verb in _OVERWRITING or (not verb and (is_described_so or is_at_object))


def removes(tool: FoundTool) -> bool:
    """Return whether a tool seems to delete an object."""
    is_delete = isinstance(tool.target, HttpOperation) and tool.target.method == "DELETE"
    return is_delete or find_verb(tool) in _REMOVING or not {"purge", "erase"}.isdisjoint(split_words(tool.name))


def is_plumbing(parameter: str) -> bool:
    """Return whether a parameter is one that many APIs put on every operation, such as a token."""
    return not _PLUMBING.isdisjoint(words(parameter))


def suggest(tool: FoundTool, tools: Sequence[FoundTool]) -> list[list[Suggestion]] | str:
    """Return groups of equally likely suggestions, best first and without arguments, or why there is none."""
    if isinstance(tool.target, HttpOperation):
        return _by_method(tool, tool.target, tools)
    verb, nouns = verb_and_nouns(tool.name)
    if nouns & JOINING or (verb in READING and nouns & {*_OVERWRITING, *_REMOVING}):
        return "its name suggests several actions"
    if verb in READING and tool.read_only_hint is not False:
        return [[Suggestion(tool.name, READ_ONLY, f"its name says {verb}")]]
    if tool.read_only_hint and not verb:
        return [[Suggestion(tool.name, READ_ONLY, "its server says so (readOnlyHint)")]]
    if verb in _INVERSES:
        return _by_inverse_verb(tool, tools) or _NO_UNDO
    if verb in _SENDING or verb in _UNDOING:
        return [[Suggestion(tool.name, IRREVERSIBLE, f"its name says {verb}")]]
    return _OVERWRITES if verb in _OVERWRITING else "its name does not say what it does"


def likely_undos(tool: FoundTool, tools: Sequence[FoundTool]) -> list[str]:
    """Return the names of the tools that `suggest` would try as the undo, best first."""
    groups = suggest(tool, tools)
    undos = [] if isinstance(groups, str) else [each.undo for group in groups for each in group if each.undo]
    return list(dict.fromkeys(undos))


def _by_inverse_verb(tool: FoundTool, tools: Sequence[FoundTool]) -> list[list[Suggestion]]:
    verb, nouns = verb_and_nouns(tool.name)
    inverses = (f"un{verb}", *_INVERSES.get(verb, ()))
    ranked: dict[tuple[int, int], list[Suggestion]] = {}
    for other in tools:
        its_verb, its_nouns = verb_and_nouns(other.name)
        if its_verb in inverses and (distance := _distance(verb, nouns, its_nouns)) is not None:
            found = Suggestion(tool.name, COMPENSABLE, f"{its_verb} is the opposite of {verb}", other.name)
            ranked.setdefault((distance, inverses.index(its_verb)), []).append(found)
    return [ranked[rank] for rank in sorted(ranked)]


def _distance(verb: str, nouns: frozenset[str], others: frozenset[str]) -> int | None:
    """Return how far apart the objects of two tools are, or None if they are different things."""
    if nouns == others:
        return 0
    if _INVERSES.get(verb, ("",))[:1] not in (("cancel",), ("refund",)):  # only bookings and payments leave a record
        return None
    if nouns - RECORDS == others - RECORDS and nouns - RECORDS:
        return 1
    return 2 if others <= RECORDS else None


def _by_method(tool: FoundTool, http: HttpOperation, tools: Sequence[FoundTool]) -> list[list[Suggestion]] | str:
    if http.method in ("GET", "HEAD"):
        return [[Suggestion(tool.name, READ_ONLY, f"it is a {http.method}")]]
    if http.method == "DELETE":
        return [[Suggestion(tool.name, IRREVERSIBLE, "it is a DELETE")]]
    if overwrites(tool):
        return _OVERWRITES
    own = path_shape(http.path)
    groups = []
    for method, shape in (("DELETE", f"{own}/{{}}"), ("POST", f"{own}/{{}}/cancel"), ("POST", f"{own}/{{}}/refund")):
        for other in tools:
            target = other.target
            if isinstance(target, HttpOperation) and (target.method, path_shape(target.path)) == (method, shape):
                reason = f"{method} {target.path} addresses what POST {http.path} creates"
                groups.append([Suggestion(tool.name, COMPENSABLE, reason, other.name)])
    verb = verb_and_nouns(tool.name)[0]
    if verb in _INVERSES:
        groups += _by_inverse_verb(tool, tools)
    if not groups and (verb in _SENDING or verb in _UNDOING):
        return [[Suggestion(tool.name, IRREVERSIBLE, f"its name says {verb}")]]
    return groups or _NO_UNDO


@lru_cache(maxsize=16_384)
def path_shape(path: str) -> str:
    """Return a path without the names of its parameters, and without a suffix such as `.json`."""
    return re.sub(r"\.(json|xml|\{\})$", "", re.sub(r"\{[^}]*\}", "{}", path)).rstrip("/")


def last_segment(path: str) -> str:
    """Return the last part of a path that is not a parameter, such as `cancel` in `/jobs/{id}:cancel`."""
    return next((part for part in reversed(re.split(r"[/:]", path_shape(path))) if part and "{" not in part), "")
