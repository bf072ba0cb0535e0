"""Sends a chat's notice to the reader of a stream, such as the client of a server."""

from __future__ import annotations

import uuid
from dataclasses import dataclass
from typing import Any

from langchain_core.runnables import RunnableConfig, ensure_config
from langchain_core.runnables.config import get_async_callback_manager_for_config

NOTICE = "amends_notice"


@dataclass(frozen=True)
class Notice:
    """A notice among the items of a run."""

    text: str

    async def send(self, config: RunnableConfig | None, options: dict[str, Any], *, may_be_first: bool) -> list[Any]:
        """Dispatch the custom event of `astream_events`, and return the items for an `astream` with these options.

        The graph has ended by now, so LangGraph's stream writer cannot do this.
        """
        callbacks = get_async_callback_manager_for_config(ensure_config(config))
        if may_be_first:  # LangChain writes the input into the data of a stream's first event, which a text cannot take
            await (await callbacks.on_chain_start(None, {}, name="amends")).on_chain_end({})
        await callbacks.on_custom_event(NOTICE, self.text, run_id=uuid.uuid4())
        modes = options.get("stream_mode") or ()
        if "custom" not in modes:
            return []
        data = {NOTICE: self.text}
        if options.get("version") == "v2":
            return [{"type": "custom", "ns": (), "data": data}]
        namespace = [()] if options.get("subgraphs") else []
        mode = ["custom"] if isinstance(modes, list) else []
        return [(*namespace, *mode, data) if namespace or mode else data]
