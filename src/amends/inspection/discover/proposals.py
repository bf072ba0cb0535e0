"""Validate suggestions, turn them into contracts, and choose one for each tool. It calls no tool.

The undo must exist, each of its required arguments must be supplied, each field must exist with a fitting type, and the
contract must load. Nothing is proposed if several undos fit equally well, or if a decorator or the server's `_meta`
already declares the tool.
"""

from __future__ import annotations

import re
from collections import Counter
from collections.abc import Mapping, Sequence
from dataclasses import replace
from typing import Any

from amends.inspection.discover import hazards, names
from amends.inspection.discover.arguments import InvalidSuggestion, check_arguments, map_arguments
from amends.inspection.discover.model import (
    EFFECTS,
    IRREVERSIBLE,
    READ_ONLY,
    REVERSIBLE,
    UNDOABLE,
    Findings,
    FoundTool,
    HttpOperation,
    McpTool,
    Proposal,
    PythonFunction,
    Suggestion,
)
from amends.schemas.rules.data_flow import is_id_name
from amends.tools.contracts.catalog import Catalog
from amends.tools.contracts.patterns import is_pattern
from amends.tools.errors import ContractError
from amends.tools.http_errors import HTTP_REFUSAL

BY_NAMES = "names"
BY_LLM = "llm"


def propose(tools: Sequence[FoundTool], from_llm: Sequence[Suggestion] = ()) -> Findings:
    """Return at most one proposal for each tool. A valid suggestion of the LLM replaces the one from names.

    Both kinds pass `hazards`, so the LLM can neither remove a note nor bring back a rejected undo.
    """
    findings = Findings()
    known = {tool.name: tool for tool in tools}
    chosen = {tool.name: tool.skip or _from_names(tool, known) for tool in tools}
    counts = Counter(each.tool for each in from_llm)
    for suggestion in from_llm:
        try:
            if counts[suggestion.tool] > 1:
                raise InvalidSuggestion("there are several suggestions for this tool")
            chosen[suggestion.tool] = _over(_validated(suggestion, known, BY_LLM), chosen[suggestion.tool])
        except InvalidSuggestion as invalid:
            findings.dropped.append(f"{suggestion.tool}: {invalid}")
    for name, result in chosen.items():
        if isinstance(result, Proposal):
            findings.proposals.append(result)
        else:
            findings.without_proposal[name] = result
            tool = known[name]
            if isinstance(tool.target, PythonFunction) and names.overwrites(tool) and not tool.skip:
                findings.outlines[name] = _outline(tool)
    return findings


def _outline(tool: FoundTool) -> dict[str, Any]:
    """Return the contract of a tool that overwrites data. It reads nothing from the result, which may be prose."""
    ids = {name: f"input.{name}" for name in tool.parameters if is_id_name(name)}
    return {
        "effect": REVERSIBLE,
        "capture": {"python": f"undos:read_before_{tool.name}"},
        "restore": {"python": f"undos:undo_{tool.name}", "arguments": {**ids, "before": "captured"}},
    }


def _from_names(tool: FoundTool, known: Mapping[str, FoundTool]) -> Proposal | str:
    best = _best_by_names(tool, known)
    if isinstance(best, list):
        return f"any of {', '.join(best)} could be its undo"
    is_a_write = isinstance(tool.target, HttpOperation) and tool.target.method == "POST"
    if isinstance(best, Proposal) or not (is_a_write or names.find_verb(tool)) or is_pattern(tool.name):
        return best
    effect = hazards.find_outside_effect(tool)
    if not effect:
        return best
    reason = best if effect in best else f"it seems to {effect}, and {best}"
    return _validated(Suggestion(tool.name, IRREVERSIBLE, reason), known, BY_NAMES)


def _best_by_names(tool: FoundTool, known: Mapping[str, FoundTool]) -> Proposal | list[str] | str:
    """Return the best proposal, the names of several equally good undos, or why there is none."""
    groups = names.suggest(tool, list(known.values()))
    if isinstance(groups, str):
        return groups
    problems = []
    for group in groups:
        valid = {}
        for suggestion in group:
            arguments = {} if suggestion.undo is None else map_arguments(tool, known[suggestion.undo])
            try:
                valid[suggestion.undo] = _validated(replace(suggestion, arguments=arguments), known, BY_NAMES)
            except InvalidSuggestion as invalid:
                problems.append(str(invalid))
        if len(valid) > 1:
            return list(map(str, valid))
        if valid:
            return next(iter(valid.values()))
    return problems[0]


def _over(proposal: Proposal, from_names: Proposal | str) -> Proposal:
    if not isinstance(from_names, Proposal) or from_names.contract == proposal.contract:
        return proposal
    effect = from_names.contract["effect"]
    if proposal.contract["effect"] == READ_ONLY:  # the one mistake that would hide calls from amends
        raise InvalidSuggestion(f"read_only contradicts the names, which suggest {effect}: {from_names.reason}")
    note = f"The names suggest another contract ({effect}), because {from_names.reason}."
    return replace(proposal, to_check=(*proposal.to_check, note))


def _validated(suggestion: Suggestion, known: Mapping[str, FoundTool], by: str) -> Proposal:
    """Return the proposal for a suggestion. Raises InvalidSuggestion."""
    tool = known.get(suggestion.tool)
    if tool is None or tool.skip:
        raise InvalidSuggestion("there is no such tool" if tool is None else tool.skip)
    if is_pattern(tool.name):
        raise InvalidSuggestion("a contract file would read its name as a pattern")
    if suggestion.effect not in EFFECTS:
        raise InvalidSuggestion(f"the effect {suggestion.effect!r} is not one of {', '.join(EFFECTS)}")
    if (suggestion.effect in UNDOABLE) != (suggestion.undo is not None):
        needs = "needs an" if suggestion.undo is None else "takes no"
        raise InvalidSuggestion(f"a tool that is {suggestion.effect} {needs} undo")
    contract: dict[str, Any] = {"effect": suggestion.effect}
    notes = ["Calls of a read-only tool are not recorded."] if suggestion.effect == READ_ONLY and by == BY_LLM else []
    if suggestion.effect == READ_ONLY:
        if by == BY_LLM and (undos := names.likely_undos(tool, list(known.values()))):
            raise InvalidSuggestion(f"read_only contradicts the names, which pair it with {undos[0]}")
        notes += hazards.check_read_only(tool)
    elif suggestion.effect == IRREVERSIBLE and hazards.find_outside_effect(tool):
        notes.append(
            "If it deletes nothing, add `destroys_data: false`, so that it holds up no undo that deletes data."
        )
    if suggestion.undo is not None:
        undo = known.get(suggestion.undo)
        if undo is None or undo is tool:
            raise InvalidSuggestion(f"the undo {suggestion.undo!r} is not another tool of this source")
        notes += hazards.check_undo(tool, undo, suggestion.arguments)
        notes += check_arguments(tool, undo, suggestion.arguments)
        if condition := hazards.find_existed_when(tool):
            contract["existed_when"] = condition
        contract |= _handlers(undo, suggestion.arguments)
        contract["undo"]["agent_tool"] = "_".join(undo.name.split())  # the model can call it too
        if hazards.deletes_data(tool, undo):
            contract["undo"]["deletes_data"] = True
        notes += _add_http_refusal(contract["undo"], undo)
        notes.append(
            f"This undo compares nothing, so {undo.name} can destroy what a colleague has changed or added since. "
            "To check first, return `InUse` from a Python undo, or add a `verify` with `in_use_when`."
        )
    if suggestion.effect != READ_ONLY:
        notes += _add_http_refusal(contract, tool)
    try:
        Catalog({"tools": {tool.name: contract}}).resolve(tool.name, tool.input.as_json())
    except ContractError as error:
        raise InvalidSuggestion(error.message.replace("contracts[0]: ", "")) from None
    return Proposal(tool.name, contract, by, suggestion.reason, tuple(notes))


def _add_http_refusal(options: dict[str, Any], tool: FoundTool) -> list[str]:
    """List `HttpRefusal` in the options if it seems to fit the function, and return its condition."""
    if not isinstance(tool.target, PythonFunction) or not tool.target.sends_one_write:
        return []
    options["refused_by"] = [HTTP_REFUSAL]
    return [f"Keep `HttpRefusal` only if {tool.name} makes no other change than one HTTP write, and never retries it."]


def _handlers(undo: FoundTool, arguments: Mapping[str, str]) -> dict[str, Any]:
    target = undo.target
    if isinstance(target, PythonFunction):
        if not target.reference:
            raise InvalidSuggestion(f"{undo.name} could undo it, but is not a plain function that can be imported")
        return {"undo": {"python": target.reference, "arguments": dict(arguments)}}
    filled = {name: f"{{{text}}}" for name, text in arguments.items()}
    if isinstance(target, McpTool):
        return {"undo": {"mcp": {"tool": undo.name, "arguments": filled}, "credentials": target.connection}}
    url = "{base}" + re.sub(r"\{([^}]*)\}", lambda found: filled.get(found[1], found[0]), target.path)
    request: dict[str, Any] = {"method": target.method, "url": url}
    for name, value in filled.items():
        if target.locations[name] != "path":
            request.setdefault(target.locations[name], {})[name] = value
    return {"undo": {"http": request, "credentials": target.connection}}
