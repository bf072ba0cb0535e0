"""Gives a transaction the guards and labels of the tools that have sent its statements, or that commit it."""

from __future__ import annotations

from dataclasses import replace
from typing import Any

from amends.integrations.agents.state.context import position
from amends.schemas.contract import GUARDED_UNDO
from amends.tools.calling.call import NO_OPTIONS
from amends.tools.calling.transaction_guards import find_running_label, guarded_calls
from amends.tools.contracts.foreign_tool import ForeignTool
from amends.tools.definition.tool import BoundCall, Tool

_LABELS_MAX = 5


class Guards:
    """The guards of one transaction. `calls` has the name of each, with the arguments that it takes."""

    def __init__(self) -> None:
        self.calls: list[tuple[str, dict[str, Any]]] = []
        self._tools: dict[str, Tool] = {}
        self._labels: dict[str, None] = {}

    @property
    def label(self) -> str:
        labels = list(self._labels)
        rest = " and more" if len(labels) > _LABELS_MAX else ""
        return ", ".join(labels[:_LABELS_MAX]) + rest

    def add_running(self) -> None:
        """Add the guards and the label of the tools that are running."""
        if len(self._labels) <= _LABELS_MAX and (label := find_running_label()):
            self._labels[label] = None
        for call in guarded_calls.get():
            if call.tool._guards_transactions:
                self._add(call.tool.name, call)
        _, invocation = position.get()
        if invocation is not None and isinstance(tool := invocation.tool, ForeignTool) and tool._guards_transactions:
            arguments = {**_read_defaults(tool), **invocation.call.arguments}
            self._add(tool.declared_as, tool.bind_arguments(arguments, dict, NO_OPTIONS))

    def _add(self, name: str, call: BoundCall) -> None:
        assert call.tool.verify is not None
        shape = call.tool.verify.shape
        own = call.tool.shape
        taken = call.arguments.keys() - own.secrets - own.masking if shape.takes_any_keyword else ()
        given = {key: value for key, value in call.arguments.items() if key in shape.recorded or key in taken}
        if (name, given) not in reversed(self.calls):
            self.calls.append((name, given))
            self._tools[name] = call.tool

    def attach_to(self, tool: Tool) -> Tool:
        """Without resources, the undo waits for those of all later calls, whose effects the guards would object to."""
        if tool.contract.undo is None:
            return tool
        undo = replace(tool.contract.undo, handler=GUARDED_UNDO)
        guarded = tool._with_contract(replace(tool.contract, undo=undo, resources=()))
        guarded._guarded_by = self._tools
        return guarded


def _read_defaults(tool: ForeignTool) -> dict[str, Any]:
    """Return the defaults of a tool's schema, or else of its function."""
    function = tool.parameters.function
    parameters = function.recorded.values() if function else ()
    return {**{it.name: it.default for it in parameters if it.default is not it.empty}, **tool.parameters.defaults}
