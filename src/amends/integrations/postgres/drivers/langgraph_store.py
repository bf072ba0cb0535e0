"""Gives each write to one of LangGraph's asynchronous stores, such as `AsyncPostgresStore`, its caller's workflow.

Such a store runs all operations in one task of its own. That task would stay in the workflow in which the store was
opened, or in none, and would batch the writes of several workflows in one transaction.
"""

from __future__ import annotations

from collections.abc import Callable
from contextvars import Context
from typing import Any

from langgraph.store.base import BaseStore
from langgraph.store.base.batch import AsyncBatchedBaseStore

from amends.integrations._patching import patch
from amends.integrations.postgres.transactions import find_writer


def _open(original: Callable[..., Any], store: BaseStore) -> None:
    Context().run(original, store)


def _write(original: Callable[..., Any], *arguments: Any, **keywords: Any) -> Any:
    """Send a workflow's write with the base class's method, which passes it to `abatch` in the caller's task."""
    method = original if find_writer() is None else getattr(BaseStore, original.__name__)
    return method(*arguments, **keywords)


def install() -> Callable[[], None]:
    return patch(
        (AsyncBatchedBaseStore, "__init__", _open),
        (AsyncBatchedBaseStore, "aput", _write),
        (AsyncBatchedBaseStore, "adelete", _write),
    )
