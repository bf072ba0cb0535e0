"""The one rule for the spaces that come with a pasted name or id."""

from __future__ import annotations

from dataclasses import asdict, replace
from typing import TYPE_CHECKING, Any

from amends.console.store.store import Store
from amends.schemas.inputs.id_files import SPACES

if TYPE_CHECKING:
    from _typeshed import DataclassInstance


def trim(store: Store, kind: str, text: str) -> str:
    """Return a filter's value without outer spaces, unless a workflow has exactly that id, or that name of `kind`."""
    trimmed = text.strip(SPACES)
    if trimmed != text:
        with store.reading_runs() as runs:
            if runs.by_ids([text]) or runs.select({kind: text}, 0, None, 1):
                return text
    return trimmed


def trim_filter[Query: DataclassInstance](store: Store, query: Query) -> Query:
    """Return a filter with each of its texts trimmed."""
    texts: dict[str, Any] = {key: trim(store, key, text) for key, text in asdict(query).items() if type(text) is str}
    return replace(query, **texts)
