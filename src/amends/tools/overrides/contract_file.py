"""Read a contract file, which is YAML or JSON, together with the line of each key."""

from __future__ import annotations

import json
from collections.abc import Mapping
from pathlib import Path

from amends.schemas._record import Record
from amends.schemas.inputs.text_files import UnreadableFileError, odd_space_hint, read_text
from amends.tools.errors import ContractError
from amends.tools.overrides.file_limits import FILE_BYTES_MAX, LineError
from amends.tools.overrides.json_file import json_key_lines, parse_json


class ContractFile(Record):
    """The value of a file, and the line of each path of keys in it."""

    value: object
    lines: Mapping[tuple[str, ...], int]


def read_contract_file(path: Path, what: str = "the contract file", setting: str = "") -> ContractFile:
    """Parse a file: as JSON if it is JSON or its name ends in `.json`, and otherwise as YAML.

    Args:
        what: What errors call the file.
        setting: The setting that names the file, if any.

    Raises:
        ContractError: The file cannot be read or is over a limit, a handler is blank, a key is repeated, or a value is
            ambiguous.
    """
    try:
        text = read_text(path, FILE_BYTES_MAX)
    except UnreadableFileError as error:
        raise ContractError(f"cannot read {what}{f' ({setting})' if setting else ''}: {error}.") from None
    try:
        return _parse(text, Path(path), what)
    except LineError as error:
        raise ContractError(f"cannot read {what} {path}:{error.line}: {error}{odd_space_hint(text)}.") from None


def _parse(text: str, path: Path, what: str) -> ContractFile:
    try:
        return ContractFile(parse_json(text) or {}, json_key_lines(text))
    except json.JSONDecodeError as error:
        if path.suffix.lower() == ".json":
            raise LineError(error.lineno, f"this is not valid JSON: {error.msg}") from None
    try:
        from amends.tools.overrides.yaml_file import parse_yaml
    except ImportError:
        raise ContractError(f"reading {what} {path} needs PyYAML: pip install '/path/to/amends[overlay]'") from None
    lines: dict[tuple[str, ...], int] = {}
    return ContractFile(parse_yaml(text, lines) or {}, lines)
