"""Turns ids into the terms that the search looks up, whatever their letter case and punctuation. No I/O.

An index finds only the start of a text, so an id has a term for each of its words, which runs to the end of the id.
A term has no punctuation, and each of its words ends with a space. The text "ord 555 " thus starts a term of
"order/ORD-555", and none of "order/ORD-5551".
"""

from __future__ import annotations

import re
import unicodedata
from collections.abc import Iterable

from amends.processors.model.state.base import truncate_text
from amends.schemas.attributes.incidents import REQUESTED_BY
from amends.schemas.facts import LedgerEvent, StepEvent, WorkflowEvent

NAMES = ("agent", "tool", "tenant", "release")
WORDS_MAX = 16
_WORD = re.compile(r"[^\W_]+")


def fold_case(text: str) -> str:
    return truncate_text(unicodedata.normalize("NFKC", text).casefold().strip())


def mark_words(text: str) -> str:
    """Return a text's words, each with a space after it. A text without letters or digits is one word."""
    return " ".join(_WORD.findall(fold_case(text)) or [text]) + " "


def list_endings(text: str) -> list[str]:
    """Return an id from its start, and from the start of each of its last words."""
    words = mark_words(text).split()
    return [" ".join(words[start:]) + " " for start in {0, *range(len(words))[-WORDS_MAX:]}]


def matches(text: str, record: str) -> bool:
    """Return whether a search for `text` finds a record."""
    return f" {mark_words(text)}" in f" {mark_words(record)}"


def find_requester(event: LedgerEvent | None) -> str:
    """Return the user for whom a run acts. Before 1.0, only a request for approval named that user."""
    if type(event) is StepEvent and event.approval is not None:
        return event.approval.requested_by
    return event.attributes.get(REQUESTED_BY, "") if type(event) is WorkflowEvent else ""


def add_search_terms(terms: Iterable[tuple[str, str]]) -> set[tuple[str, str]]:
    """Return the kinds and values to store. An "id" or a "record" is stored only in the form that is searched."""
    found = set[tuple[str, str]]()
    for kind, value in terms:
        if kind in ("id", "record"):
            found.update((kind, ending) for ending in list_endings(value))
            continue
        found.add((kind, value))
        if kind in ("resource", "requester"):
            found.update(("record", ending) for ending in list_endings(value))
        elif kind in NAMES and fold_case(value) != value:
            found.add(("name", fold_case(value)))
    return {(kind, value) for kind, value in found if value}
