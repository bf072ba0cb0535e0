"""Builds the schemas of the AsyncAPI document: the packaged Avro schemas, annotated from the record classes."""

from __future__ import annotations

import copy
import inspect
import re
import typing
from enum import StrEnum
from typing import Any

from amends.schemas.rules.approvals import ApprovalState
from amends.schemas.serialization.codec import RECORDS, WIRE_NAMES, fingerprint_of, schema_of
from amends.schemas.serialization.released_schemas import released, released_versions

AVRO = "application/vnd.apache.avro+json;version=1.9.0"

_HANDLER_KINDS = ["python", "http", "mcp"]
_PLAIN_STRINGS = {
    **{(record, "kind"): _HANDLER_KINDS for record in ("UndoTerms", "ProbeTerms", "VerifyTerms")},
    ("UndoEntry", "kind"): _HANDLER_KINDS,
    ("ProbeCommand", "kind"): _HANDLER_KINDS,
    ("Contract", "restores"): ["plain", "compare", "handler"],
    ("Contract", "duplicates"): ["result", "refuse", "allow"],
    ("Contract", "fence"): ["echo", "strict"],
    ("ToldApproval", "state"): [state.value for state in ApprovalState],
}
"""The allowed values of the fields that are not enums in Python."""

_DOCS = {
    ("StepEvent", "writer"): "`compensator` for a re-send, which does not renew the agent's lease.",
    ("StepEvent", "attempt"): "An id that is unique for each send.",
    ("StepEvent", "contract"): "STARTED: a `Contract` in single-object encoding, even with a schema registry.",
    ("StepEvent", "input_payload"): "STARTED: the call's arguments, as a JSON object in UTF-8.",
    ("StepEvent", "output_payload"): "SUCCEEDED: the call's result, as JSON in UTF-8.",
    ("WorkflowEvent", "policy"): "STARTED: a JSON object of the `Policy` options that differ from the defaults.",
    ("UndoTerms", "specification"): "For http and mcp: the request and its conditions, as JSON in UTF-8.",
    ("ProbeTerms", "specification"): "For http and mcp: the request and its conditions, as JSON in UTF-8.",
    ("VerifyTerms", "specification"): "For http and mcp: the request and its conditions, as JSON in UTF-8.",
}
"""Descriptions for the fields whose comment in the source is missing or specific to Python."""


def build_schemas() -> dict[str, Any]:
    """Return a multi-format schema object for each record type."""
    releases = {version: released(version) for version in released_versions()}
    return {
        WIRE_NAMES[record]: {
            "schemaFormat": AVRO,
            "x-fingerprint": fingerprint_of(schema_of(record)).hex(),
            "x-released-fingerprints": {
                version: fingerprint_of(schemas[WIRE_NAMES[record]]).hex()
                for version, schemas in releases.items()
                if WIRE_NAMES[record] in schemas
            },
            "schema": _annotate(copy.deepcopy(schema_of(record)), record),
        }
        for record in RECORDS
    }


def summary(record: type) -> str:
    """Return the first paragraph of a record's docstring on one line."""
    return " ".join((inspect.getdoc(record) or "").partition("\n\n")[0].split())


def _annotate(schema: dict[str, Any], record: type) -> dict[str, Any]:
    """Add descriptions and allowed values to a record's schema. Neither changes its fingerprint."""
    schema["doc"] = summary(record)
    hints = typing.get_type_hints(record)
    comments = dict(re.findall(r'^    (\w+): .+?(?:  # |\n    """)(.+?)(?:""")?$', inspect.getsource(record), re.M))
    for field in schema["fields"]:
        place, hint = (schema["name"], field["name"]), hints[field["name"]]
        field.pop("doc", None)
        if doc := _DOCS.get(place) or comments.get(field["name"]):
            field["doc"] = re.sub(r"\bNone\b", "null", doc)
        enums = [
            each for each in (hint, *typing.get_args(hint)) if isinstance(each, type) and issubclass(each, StrEnum)
        ]
        if values := [member.value for enum in enums for member in enum] or _PLAIN_STRINGS.get(place):
            field["x-allowed-values"] = values
        for nested in _records_in(field["type"]):
            _annotate(nested, next(iter(typing.get_args(hint)), hint))  # the X of `X | None` or `tuple[X, ...]`
    return schema


def _records_in(avro_type: Any) -> list[dict[str, Any]]:
    if isinstance(avro_type, list):
        return [found for branch in avro_type for found in _records_in(branch)]
    if not isinstance(avro_type, dict):
        return []
    return [avro_type] if avro_type["type"] == "record" else _records_in(avro_type.get("items"))
