"""Decide what an unquoted value of a YAML contract file means.

YAML 1.1 reads `01234` as 668, `NO` as false and `12:30` as 750. Here the meaning depends on where the value stands. An
option has a known type. A header, a query parameter or a form field is sent as text. A JSON body has no known types,
so a value that could well be either text or something else is rejected.

- An option's value has the option's type: `commutes: yes` is true, `version: 1.10` is text, and `effect: read_only` is
  `none`.
- Values in `query`, `headers` and `form` are sent as written.
- In `json` and `arguments`, `true`, `false`, `null` and decimal numbers are JSON values. `01234`, `12:30` and dates are
  text.

In `json` and `arguments`, a value that could be text or something else is rejected with its line: `yes`, `no`, `on`,
`off`, `+49301234`, `1_000`, `0x1F` or `1e3`. Put it in quotes, or write it as JSON does. A repeated key is also
rejected.
"""

from __future__ import annotations

import re

from amends.tools.overrides.file_limits import LineError, exact_number

Keys = tuple[str, ...]

_NULL = ("", "~", "null", "Null", "NULL")
_BOOLEANS = {spelt: word == "true" for word in ("true", "false") for spelt in (word, word.title(), word.upper())}
_SWITCHES = {
    spelt: word in ("yes", "on") for word in ("yes", "no", "on", "off") for spelt in (word, word.title(), word.upper())
}
_NUMBER = re.compile(r"-?(0|[1-9][0-9]*)(\.[0-9]+([eE][-+][0-9]+)?)?")
_GROUPED = re.compile(r"\+?[1-9][0-9_]*")
_NUMBER_OR_TEXT = re.compile(
    r"[-+]?(0x[0-9a-f_]+|0b[01_]+|\.inf|\.nan|((0|[1-9][0-9_]*)(\.[0-9_]*)?|\.[0-9][0-9_]*)(e[-+]?[0-9]+)?)",
    re.IGNORECASE,
)
_DATE = re.compile(r"[0-9]{4}-[0-9]{2}-[0-9]{2}")
_TEXT_OPTIONS = ("version", "residue", "lane", "credentials", "agent_tool", "covers")


def plain_value(text: str, keys: Keys, line: int) -> object:
    """Return the value of the unquoted `text` under `keys`, which begin with `tools` and the tool's name.

    Raises:
        LineError: The value is ambiguous.
    """
    if text in _NULL:
        return None
    match keys[3:] if keys[2:3] == ("checks",) else keys[2:]:
        case (_, "http", "json", *_) | (_, "mcp", "arguments", *_):
            return _in_body(text, line)
        case (_, "http" | "mcp", "query" | "headers" | "form", *_) | ("request", "capture", "query", *_):
            return _sent_as_text(text)
        case (_, "http" | "mcp", *_):
            return text
        case _ if _DATE.fullmatch(text):
            raise LineError(line, f"no option takes a date such as {text}; if it is text, put dates in quotes")
        case (*_, option) if option in _TEXT_OPTIONS and text not in _BOOLEANS:
            return text
    if _GROUPED.fullmatch(text) or _NUMBER.fullmatch(text):
        return exact_number(text.replace("_", ""), line)
    return _BOOLEANS.get(text, _SWITCHES.get(text, text))


def _in_body(text: str, line: int) -> object:
    if _NUMBER.fullmatch(text):
        return exact_number(text, line)
    if text in _SWITCHES:
        raise LineError(line, f'{text} is ambiguous: write "{text}" for text, or {str(_SWITCHES[text]).lower()}')
    if _NUMBER_OR_TEXT.fullmatch(text):
        raise LineError(line, f'{text} is ambiguous: write "{text}" for text, or a plain decimal number')
    return _BOOLEANS.get(text, text)


def _sent_as_text(text: str) -> object:
    """Keep the type of a value that is sent as it is written, because the contract's digest depends on it."""
    if len(text) < 20 and _NUMBER.fullmatch(text):
        number = float(text) if "." in text else int(text)
        return number if str(number) == text else text
    return _BOOLEANS.get(text, text)
