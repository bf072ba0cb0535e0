"""Parse a contract file that is JSON."""

from __future__ import annotations

import json
import re

from amends.tools.overrides.file_limits import DEPTH_MAX, TOO_DEEP, VALUES_MAX, LineError, exact_number

_TOKEN = re.compile(r'("(?:[^"\\\n]|\\.)*+")(\s*:)?|(-?\d+(?:\.\d+)?(?:[eE][-+]?\d+)?)|[][{}]|NaN|Infinity')


def parse_json(text: str) -> object:
    """Return the value of `text`.

    Raises:
        json.JSONDecodeError: It is not JSON.
        LineError: A key is repeated, a number would change, or a limit is exceeded.
    """
    try:
        value = json.loads(text)
    except json.JSONDecodeError:
        raise
    except (RecursionError, ValueError):  # Python's limits on depth and digits, which are above the file's
        _check(text)
        raise
    _check(text)
    return value


def _check(text: str) -> None:
    """Check what `json` would accept silently. Its hooks do not know the line."""
    keys: list[set[str]] = []
    line = 1
    position = 0
    for count, token in enumerate(_TOKEN.finditer(text)):
        line = line + text.count("\n", position, token.start())
        position = token.start()
        if count > VALUES_MAX:
            raise LineError(line, f"the file has more than {VALUES_MAX} values")
        if token[0] in ("{", "["):
            keys.append(set())
            if len(keys) > DEPTH_MAX:
                raise LineError(line, TOO_DEEP)
        elif token[0] in ("}", "]"):
            keys.pop()
        elif token[2]:
            if (key := json.loads(token[1])) in keys[-1]:
                raise LineError(line, f"{key!r} is given twice; remove one")
            keys[-1].add(key)
        elif not token[1]:
            exact_number(token[0], line)


def json_key_lines(text: str) -> dict[tuple[str, ...], int]:
    """Return the line of each path of keys in valid JSON."""
    lines: dict[tuple[str, ...], int] = {}
    path: list[str] = []
    line = 1
    position = 0
    for token in _TOKEN.finditer(text):
        line = line + text.count("\n", position, token.start())
        position = token.start()
        if token[0] in ("{", "["):
            path.append("")
        elif token[0] in ("}", "]"):
            path.pop()
        elif token[2]:
            path[-1] = json.loads(token[1])
            lines[tuple(path)] = line
    return lines
