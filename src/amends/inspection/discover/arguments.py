"""Suggest where each argument of an undo comes from, and check such mappings against the schemas. No I/O.

An undo's argument comes from the field of the same name in the result or the input, or from the result's id, also under
`data` or `metadata`. A parameter such as `issueIdOrKey` takes either form. A Python function's result is known from its
annotation, or from the dict literals that it returns.
"""

from __future__ import annotations

import json
import re
from collections.abc import Mapping

from amends.inspection.discover.model import KEY, FoundTool, HttpOperation, PythonFunction
from amends.inspection.discover.names import RECORDS, head_nouns, path_shape, verb_and_nouns, words
from amends.inspection.discover.schemas import Schema

_ID_WORDS = ("id", "uuid", "number", "ref", "reference", "code", "sid", "uid", "key", "slug", "name")
_ENVELOPES = ("data", "result", "metadata")
_FIELD = r'[A-Za-z_][A-Za-z0-9_]*|"[^"\\{}]+"'
_PATH = re.compile(rf"(?:input|output)(?:\.(?:{_FIELD}))*")


class InvalidSuggestion(Exception):  # noqa: N818 - named after the condition
    """A suggestion contradicts the tools' schemas. The message says how."""


def map_arguments(tool: FoundTool, undo: FoundTool) -> dict[str, str]:
    """Return an expression for each argument that the undo needs, as far as one can be found.

    Of the optional arguments only ids are mapped, because another value, such as an amount, may mean something else.
    """
    mapped = _shared_path(tool, undo)
    for name, schema in undo.parameters.items():
        is_required = name in undo.input.required
        if _is_key(name):
            if is_required and not isinstance(undo.target, PythonFunction):
                mapped[name] = KEY
        elif name not in mapped and (is_required or words(name)[-1:] == ["id"]):
            forms = _alternatives(name)
            sources = (
                _source(tool, undo, each, schema, may_guess=is_required and not forms) for each in (name, *forms)
            )
            if found := next(filter(None, sources), None):
                mapped[name] = found
    return mapped


def _alternatives(name: str) -> list[str]:
    """Return the names that a parameter offers a choice of: `issue_id` and `issue_key` for `issueIdOrKey`."""
    first, *others = "_".join(words(name)).split("_or_")
    owner = first.rpartition("_")[0]
    return [first, *(f"{owner}_{each}".lstrip("_") for each in others)] if others else []


def _is_key(name: str) -> bool:
    return "idempotency" in words(name) or words(name) == ["request", "id"]


def _shared_path(tool: FoundTool, undo: FoundTool) -> dict[str, str]:
    """Map the parameters of a path that continues the tool's path by position, whatever their names."""
    own = tool.target
    other = undo.target
    if not isinstance(own, HttpOperation) or not isinstance(other, HttpOperation):
        return {}
    if not path_shape(other.path).startswith(path_shape(own.path)):
        return {}
    pairs = zip(*(re.findall(r"\{([^}]*)\}", each.path) for each in (other, own)), strict=False)
    return {name: _expression("input", source) for name, source in pairs}


def _source(tool: FoundTool, undo: FoundTool, name: str, wanted: Schema, *, may_guess: bool) -> str | None:
    name_words = words(name)
    nouns = verb_and_nouns(tool.name)[1] | verb_and_nouns(undo.name)[1]
    if isinstance(tool.target, HttpOperation):
        nouns |= set(words(path_shape(tool.target.path))[-1:])
    is_own_id = set(name_words) - set(_ID_WORDS) <= nouns | RECORDS
    inputs: dict[tuple[str, ...], Schema] = {("input", field): schema for field, schema in tool.parameters.items()}
    outputs = _output_fields(tool.output, nouns | RECORDS)
    same_input = [path for path in inputs if words(path[-1]) == name_words]
    same_output = [path for path in outputs if name_words in (words(path[-1]), words("_".join(path[1:])))]
    # A bare `id` among the call's arguments is more likely the id of something else than of what the call created.
    paths = same_output if name_words == ["id"] else [*same_output, *same_input]
    if is_own_id:
        ids = [path for path in outputs if _is_own_id(words(path[-1]), nouns) and path not in paths]
        kind = name_words[-1] if name_words and name_words[-1] in _ID_WORDS else "id"  # an issue's number is not its id
        ids = [path for path in ids if words(path[-1])[-1] == kind]
        ids = [path for path in ids if words(path[-1]) == [kind]] or [p for p in ids if ("input", p[-1]) not in inputs]
        paths += ids if len(ids) == 1 else []
        outputs[("output",)] = tool.output
        paths += [("output",)] if tool.output.is_scalar else []
        paths += [("output", "result")] if list(tool.output.fields) == ["result"] else []
    for path in (*paths, *same_input):
        schema = {**inputs, **outputs}[path]
        if schema.fits(wanted) and (schema.properties is None or wanted.properties is not None):
            return _expression(*path)
    return _expression("output", name) if may_guess and is_own_id and tool.output.may_have_any_field else None


def _is_own_id(name_words: list[str], nouns: frozenset[str]) -> bool:
    return bool(name_words) and name_words[-1] in _ID_WORDS and set(name_words[:-1]) <= nouns | RECORDS


def _output_fields(output: Schema, nouns: frozenset[str]) -> dict[tuple[str, ...], Schema]:
    """Return the result's fields, and those of an envelope such as `data` around it."""
    fields: dict[tuple[str, ...], Schema] = {("output", name): each for name, each in output.fields.items()}
    for path, schema in list(fields.items()):
        if path[-1] in _ENVELOPES or set(words(path[-1])) <= nouns:
            fields |= {(*path, name): each for name, each in schema.fields.items()}
    return fields


def _expression(*path: str) -> str:
    return ".".join(part if part.isascii() and part.isidentifier() else json.dumps(part) for part in path)


def check_arguments(tool: FoundTool, undo: FoundTool, arguments: Mapping[str, str]) -> list[str]:
    """Return what the schemas cannot confirm about a mapping. Raises InvalidSuggestion if they contradict it."""
    if unknown := [name for name in arguments if name not in undo.parameters]:
        raise InvalidSuggestion(f"{undo.name} has no argument {unknown[0]!r}")
    if missing := sorted(undo.input.required - arguments.keys()):
        raise InvalidSuggestion(f"nothing supplies the argument {missing[0]!r} of {undo.name}")
    if undo.parameters and not set(arguments.values()) - {KEY}:
        raise InvalidSuggestion(f"no argument tells {undo.name} which call to undo")
    notes = []
    for name, text in arguments.items():
        if text == KEY and not isinstance(undo.target, PythonFunction):
            notes.append(f"{undo.name} must ignore a repeated {name}.")
            continue
        if _PATH.fullmatch(text) is None or text == "input":
            raise InvalidSuggestion(f"{text!r} is not a field of the input or output, such as output.id")
        root, *fields = (part.strip('"') for part in re.findall(_FIELD, text))
        schema = _schema_at(tool, text, tool.input if root == "input" else tool.output, fields)
        if schema is None:
            notes.append(f"No schema says that {tool.name} has {text}: look at a real call.")
        elif not schema.fits(undo.parameters[name]):
            has, needs = (" or ".join(sorted(each.types)) for each in (schema, undo.parameters[name]))
            raise InvalidSuggestion(f"{text} is of type {has}, but {name!r} of {undo.name} takes {needs}")
        elif not fields:
            notes.append(f"The whole result of {tool.name} must be the {name}, with no other text.")
        elif root == "output" and len(fields) > 1 and not _is_result_object(tool, fields[0]):
            notes.append(f"{text} may identify another object than the one that {tool.name} makes.")
        elif root == "input" and fields[0] not in tool.input.required:
            notes.append(f"{text} is optional, and the undo needs it.")
    if not any(text.startswith("output") for text in arguments.values()):
        notes.append(
            f"The undo uses no id from the result, so it could revert what was there before {tool.name} ran. "
            "If the call can find its effect already there, add `existed_when`."
        )
    return notes


def _is_result_object(tool: FoundTool, field: str) -> bool:
    return field in _ENVELOPES or not head_nouns(tool).isdisjoint(words(field)[-1:])


def _schema_at(tool: FoundTool, text: str, schema: Schema, fields: list[str]) -> Schema | None:
    for field in fields:
        if schema.may_have_any_field and schema is not tool.input:
            return None
        known = schema.fields
        if field not in known:
            raise InvalidSuggestion(f"{tool.name} has no {text}; the fields there are: {', '.join(known) or 'none'}")
        schema = known[field]
    return schema
