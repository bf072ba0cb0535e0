"""Hides the differences between the supported releases of LangGraph."""

from __future__ import annotations

from typing import Any

from langchain_core.runnables import RunnableConfig
from langgraph import errors
from langgraph._internal._config import patch_configurable, recast_checkpoint_ns
from langgraph._internal._constants import CONFIG_KEY_CHECKPOINTER
from langgraph.checkpoint.base import BaseCheckpointSaver
from langgraph.pregel import Pregel


def own_checkpoint_config(graph: Pregel[Any, Any, Any, Any], config: RunnableConfig) -> RunnableConfig:
    """Return the configuration under which a graph stores checkpoints. With `checkpointer=True`, it names no task."""
    if hasattr(graph, "_own_checkpoint_config"):  # unlike older releases, it keeps the numbers of repeated calls
        return graph._own_checkpoint_config(config)
    if graph.checkpointer is not True:
        return config
    namespace = recast_checkpoint_ns(config["configurable"].get("checkpoint_ns", ""))
    return patch_configurable(config, {"checkpoint_ns": namespace})


def find_saver(graph: Pregel[Any, Any, Any, Any], settings: dict[str, Any]) -> BaseCheckpointSaver[Any] | None:
    """Return the checkpointer that a run will use, with LangGraph's allowlist of the types that it may deserialize."""
    saver = settings.get(CONFIG_KEY_CHECKPOINTER, graph.checkpointer)
    if graph.checkpointer is False or isinstance(saver, bool):
        return None
    return graph._apply_checkpointer_allowlist(saver)


def is_rejected_resume(error: BaseException) -> bool:
    """Return whether LangGraph has rejected a resume value. Older releases check neither its id nor its schema."""
    is_invalid = hasattr(errors, "is_invalid_resume") and errors.is_invalid_resume(error)
    return is_invalid or isinstance(error, getattr(errors, "UnknownInterruptError", ()))
