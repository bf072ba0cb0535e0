"""Write a file of proposals, and copy accepted ones into a contract file.

Proposals stand under the key `proposals`. Everything that loads contracts rejects that key, so they cannot take effect
by mistake. A proposal with a `collection` is a REST resource, and any other is the contract of a tool.
"""

from __future__ import annotations

import json
import re
import shutil
from collections.abc import Iterator, Mapping, Sequence
from pathlib import Path
from typing import Any

from amends.inspection.discover.model import DiscoveryError, Findings
from amends.inspection.discover.schemas import mapping
from amends.schemas.inputs.text_files import UnreadableFileError, read_text
from amends.tools.contracts.catalog import Catalog
from amends.tools.errors import ContractError
from amends.tools.overrides.contract_file import read_contract_file
from amends.tools.overrides.file_limits import FILE_BYTES_MAX

PROPOSALS = "proposals"
UNCOVERED = "No resource undoes"

_HEADER = """\
# These are guesses, and have no effect. Check each one against the service, correct it here, and then run:
#   amends discover accept THIS_FILE NAME... --into contracts.yaml
"""
_OUTLINES = """
# These tools seem to overwrite data. For each, write a capture that returns the stored value and a restore that writes
# it back, and copy the entry into your contract file. The same form can undo a tool that cancels or deletes.
# If a tool refuses in words, such as "No booking found", add `refused_when`. If it takes the customer from a context,
# add that to `arguments`. `amends docs guide/tools` shows both."""
_PLAIN = re.compile(r"(?!(?i:yes|no|on|off|true|false|null)$)[A-Za-z_][A-Za-z0-9_.]*")


def render(findings: Findings) -> str:
    """Return the YAML text of the proposals, with their reasons as comments."""
    proposed = findings.resources + findings.proposals
    lines = [_comment(f"{UNCOVERED} {why}") for why in findings.uncovered.values()]
    lines.append(f"{PROPOSALS}:" if proposed else f"{PROPOSALS}: {{}}")
    for proposal in proposed:
        lines.append(f"  {_comment(f'By {proposal.by}: {proposal.reason}')}")
        lines += [f"  {_comment(f'Check: {note}')}" for note in proposal.to_check]
        lines += _yaml({proposal.name: proposal.contract}, "  ")
    lines += [_comment(f"No proposal for {name}: {why}") for name, why in findings.without_proposal.items()]
    if findings.outlines:
        lines += [_OUTLINES, *map(_comment, _yaml(findings.outlines, "  "))]
    return _HEADER + "\n".join(lines) + "\n"


def _comment(text: str) -> str:
    """Return a comment that cannot end early. Its text may come from a server or an LLM."""
    return "# " + "".join(character if character.isprintable() else " " for character in text)


def _yaml(value: Mapping[str, Any], indent: str) -> Iterator[str]:
    for key, each in value.items():
        if isinstance(each, Mapping) and each:
            yield f"{indent}{_scalar(key)}:"
            yield from _yaml(each, f"{indent}  ")
        else:
            yield f"{indent}{_scalar(key)}: {_scalar(each)}"


def _scalar(value: object) -> str:
    if isinstance(value, str) and _PLAIN.fullmatch(value):
        return value
    text = json.dumps(value, ensure_ascii=False)
    return text if text.isprintable() else json.dumps(value)


def accept(source: Path, names: Sequence[str] | None, target: Path) -> list[str]:
    """Add the named proposals, or with None all of them, to a contract file, and return their names.

    The file keeps its comments, and stays as it is if anything is wrong.

    Raises:
        DiscoveryError, ContractError.
    """
    document = mapping(read_contract_file(source, "the file of proposals").value)
    if PROPOSALS not in document:
        raise DiscoveryError(f"{source} has no `{PROPOSALS}`; name a file that `amends discover` wrote")
    proposals = mapping(document[PROPOSALS])
    if unknown := [name for name in names or () if name not in proposals]:
        raise DiscoveryError(f"{source} has no proposal {unknown[0]!r}; it has: {', '.join(proposals) or 'none'}")
    chosen = {name: proposals[name] for name in (proposals if names is None else names)}
    existing = read_contract_file(target).value if target.exists() else {}
    if not isinstance(existing, Mapping) or existing.keys() - {"tools", "resources"}:
        raise DiscoveryError(
            f"{target} is not a contract file, which has only `tools` and `resources` at the top level"
        )
    added: dict[str, dict[str, Any]] = {}
    for name, contract in chosen.items():
        section = "resources" if "collection" in mapping(contract) else "tools"
        before = mapping(existing.get(section))
        if name not in before:
            added.setdefault(section, {})[name] = contract
        elif before[name] != contract:
            raise DiscoveryError(f"{target} already has another contract for {name}; remove it there, or leave it out")
    try:  # a person may have edited the proposals, or have accepted one of the resources under another name
        Catalog([added, {"resources": mapping(existing.get("resources"))}])
    except ContractError as error:
        message = error.message.replace("contracts[0]", str(source))
        raise DiscoveryError(message.replace("contracts[1]", str(target))) from None
    if added:
        _add(target.resolve(), existing, added)
    return list(chosen)


def _add(target: Path, existing: Mapping[str, Any], added: Mapping[str, Any]) -> None:
    wanted = {**existing, **{section: {**mapping(existing.get(section)), **new} for section, new in added.items()}}
    draft = target.with_name(f".draft-{target.name}")
    try:
        if target.suffix.lower() == ".json":
            text = json.dumps(wanted, indent=2) + "\n"
        else:
            text = read_text(target, FILE_BYTES_MAX) if target.exists() else ""
            for section, new in added.items():
                text = _appended(text, section, new)
        draft.write_text(text, encoding="utf-8")
        if not _holds(draft, wanted):
            raise DiscoveryError(f"cannot append to the layout of {target}; copy the proposals into it by hand")
        if target.exists():
            shutil.copymode(target, draft)
        draft.replace(target)
    except (OSError, UnreadableFileError) as error:
        raise DiscoveryError(f"cannot write {target}: {getattr(error, 'strerror', None) or error}") from None
    finally:
        draft.unlink(missing_ok=True)


def _appended(text: str, section: str, added: Mapping[str, Any]) -> str:
    """Return a YAML text with more entries at the end of a top-level section."""
    text = re.sub(rf"(?m)^{section}: *\{{\}}", f"{section}:", text)
    text += "\n" if text and not text.endswith("\n") else ""
    found = re.search(rf"(?m)^{section}:.*\n((#.*\n|\n)* .*\n)*", text)
    if found is None:
        return _appended(f"{text}{section}:", section, added)
    first_entry = re.search(r"(?m)^( +)[^\s#]", found[0])
    lines = _yaml(added, first_entry[1] if first_entry else "  ")
    return text[: found.end()] + "\n".join(lines) + "\n" + text[found.end() :]


def _holds(path: Path, wanted: object) -> bool:
    try:
        return read_contract_file(path).value == wanted
    except ContractError:
        return False
