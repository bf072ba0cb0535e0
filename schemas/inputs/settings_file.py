"""Read the settings file, and single settings for code that runs without the settings models."""

from __future__ import annotations

import functools
import json
import os
import tomllib
from contextlib import suppress
from typing import Any

from amends.schemas.inputs.text_files import UnreadableFileError, odd_space_hint, read_text

FILE_VARIABLE = "AMENDS_CONFIG_FILE"
SETTINGS_BYTES_MAX = 1 << 20


def read_tables(path: str | os.PathLike[str]) -> dict[str, Any]:
    """Parse the settings file. Raises UnreadableFileError."""
    text = read_text(path, SETTINGS_BYTES_MAX)
    try:
        return tomllib.loads(f"{text}\n")  # with a final line end, an error in the last line has a line number
    except RecursionError:
        raise UnreadableFileError(path, "is nested too deeply") from None
    except ValueError as error:
        hint = "; put a Windows path in single quotes" if "hex value" in str(error) or "'\\'" in str(error) else ""
        raise UnreadableFileError(path, f"is not valid TOML: {error}{hint or odd_space_hint(text)}") from None


_read_once = functools.lru_cache(maxsize=8)(read_tables)


def file_setting(*keys: str) -> Any:
    """Return the value under `keys` in the settings file, which is read once, or None. Raises UnreadableFileError."""
    path = os.environ.get(FILE_VARIABLE, "").strip()
    value: Any = _read_once(path) if path else None
    for key in keys:
        value = value.get(key) if isinstance(value, dict) else None
    return value


def split_list(text: str, *, by_line: bool = True) -> list[str]:
    """Return the items of a JSON array of strings, or of a list that is separated by commas or, if `by_line`, lines."""
    if text.lstrip().startswith("["):
        with suppress(ValueError, RecursionError):
            return [str(item) for item in json.loads(text, parse_int=str, parse_float=str)]
    items = (text.replace("\n", ",") if by_line else text).split(",")
    return [item.strip() for item in items if item.strip()]
