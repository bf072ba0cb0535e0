"""The options that tell a protected agent how to read a tool's text results and interrupts. No I/O."""

from __future__ import annotations

import re
from collections.abc import Mapping
from dataclasses import dataclass, replace
from typing import Any

from amends.schemas.attributes.contracts import REFUSED_WHEN
from amends.schemas.contract import Contract, Effect
from amends.tools.arguments.error_results import ERROR_TEXT, Source, find_text, is_error_text, reported_error
from amends.tools.arguments.refusals import is_refused, warn_once
from amends.tools.errors import ContractError

AGENT_RULES = ("error_text", "refusal_text", "interrupts_before_acting")


@dataclass(frozen=True, slots=True)
class AgentRules:
    """The parsed options. See `ToolOptions`. They are not part of the recorded contract."""

    error_text: re.Pattern[str] | None = ERROR_TEXT
    refusal_text: re.Pattern[str] | None = None
    interrupts_before_acting: bool = False

    def is_error(self, text: str) -> bool:
        """Return whether a text result reports an error."""
        return self.error_text is not None and is_error_text(text, self.error_text)

    def is_guess(self, result: object) -> bool:
        """Return whether a result merely reads like an error: no flag, field or declared pattern says that it is."""
        is_worded = self.error_text is ERROR_TEXT and ERROR_TEXT.match(find_text(result) or "") is not None
        return is_worded and not reported_error(result, Source.AGENT_RESULT)


DEFAULT_RULES = AgentRules()


def find_refusal(result: object, contract: Contract, rules: AgentRules) -> str | None:
    """Return the name of the option by which a result proves that its call had no effect, or None."""
    if rules.refusal_text is not None:
        text = find_text(result)
        if text is not None and rules.refusal_text.match(text):
            return "refusal_text"
        if text is None or text.startswith("{"):
            warn_once(contract.tool_name, "refusal_text reads only plain text, and a result is data. Use refused_when")
    return REFUSED_WHEN if is_refused(contract, result) else None


def parse_agent_rules(
    where: str, given: Mapping[str, Any], effect: Effect | None, base: AgentRules = DEFAULT_RULES
) -> AgentRules:
    """Return `base` with the options in `given`. `effect` is None if it is not known yet. Raises ContractError."""
    changes: dict[str, Any] = {}
    for option in (name for name in AGENT_RULES if name in given):
        value: object = given[option]
        if effect is Effect.NONE and option != "error_text":  # its code may commit SQL, or call other tools
            raise ContractError(f"{where}: {option} does not apply to a tool that changes nothing. Remove it.")
        if given.get("request") is not None:
            raise ContractError(f"{where}: {option} applies to an agent's tools, not to a request. Remove it.")
        if option != "interrupts_before_acting":
            value = None if value is False else _compile(where, option, value)
        elif not isinstance(value, bool):
            raise ContractError(f"{where}: {option}={value!r} must be True or False.")
        changes[option] = value
    return replace(base, **changes) if changes else base


def _compile(where: str, option: str, value: object) -> re.Pattern[str]:
    if not isinstance(value, str):
        raise ContractError(
            f'{where}: {option}={value!r} must be a regular expression in a string, such as "Sold out|Sorry", or False.'
        )
    if value.lower() in ("true", "false"):
        raise ContractError(
            f"{where}: {option}={value!r} is a string. Write False without quotes, or a longer pattern."
        )
    try:
        pattern = re.compile(value)
    except (re.error, RecursionError, OverflowError) as error:
        raise ContractError(f"{where}: {option}={value[:100]!r} is not a valid regular expression: {error}.") from None
    if pattern.match(""):
        raise ContractError(
            f"{where}: {option}={value!r} also matches an empty result. Give the words with which the text begins."
        )
    return pattern
