"""Propose declared REST resources for the operations of an OpenAPI document, and say which writes they miss. No I/O.

A resource is a path such as `/pets/{id}` that has a GET and is written to. It records those writes, and the POST to its
collection. They get no contracts as tools, because `protect` would then use an undo that compares nothing instead.
"""

from __future__ import annotations

import re
from collections.abc import Collection, Iterator, Mapping, Sequence
from dataclasses import replace
from typing import Any

from amends.inspection.discover import hazards
from amends.inspection.discover.arguments import InvalidSuggestion
from amends.inspection.discover.model import Findings, FoundTool, Proposal, Suggestion
from amends.inspection.discover.names import last_segment, path_shape, words
from amends.inspection.discover.openapi import split_server
from amends.inspection.discover.proposals import BY_NAMES, propose
from amends.inspection.discover.schemas import Schema
from amends.tools.contracts.catalog import Catalog
from amends.tools.contracts.routes import Route, refuse_ambiguous
from amends.tools.errors import ContractError

_ITEM = re.compile(r"(?P<collection>.*[^}])/\{(?P<id>[^}]*)\}(?P<suffix>\.json|/|)")
_CHANGES_BY_ITSELF = re.compile(r"etag|update_time|(last_|date_)?(updated|modified|changed)(_at|_on|_time|_date)?")
_METADATA = "metadata."
_DELETES = "a deleted object's id and children do not come back"
_NO_OBJECT = "it does not create or update one object that a GET such as /things/{id} returns"

_Paths = Mapping[str, Mapping[str, FoundTool]]
"""The operations by the shape of their path, and then by method."""


def propose_resources(tools: Sequence[FoundTool], from_llm: Sequence[Suggestion], server: str) -> Findings:
    """Return the resources below the URL `server`, the writes that they miss, and proposals for the other tools."""
    paths: dict[str, dict[str, FoundTool]] = {}
    for tool in tools:
        paths.setdefault(path_shape(tool.http.path), {})[tool.http.method] = tool
    writes = [tool for tool in tools if tool.http.method not in ("GET", "HEAD")]
    reasons = {tool.name: _DELETES if tool.http.method == "DELETE" else _NO_OBJECT for tool in writes}
    routes: dict[str, list[Route]] = {}
    resources = []
    recorded: dict[str, str] = {}
    for read in tools:
        item = _ITEM.fullmatch(read.http.path)
        if read.http.method != "GET" or item is None:
            continue
        candidate = _Candidate(read, item, paths)
        reasons |= candidate.writes
        undone = ", ".join(write for write, why in candidate.writes.items() if not why)
        if not undone:
            continue
        name = candidate.choose_name({*routes, *(tool.name for tool in tools)})
        try:
            options, notes = candidate.declare(server)
            own = Catalog({"resources": {name: options}}).routes
            for earlier in routes.values():
                refuse_ambiguous(earlier + own)
        except (InvalidSuggestion, ContractError) as error:
            reasons |= dict.fromkeys(candidate.writes, str(error).replace("contracts[0]: ", ""))
            continue
        routes[name] = own
        recorded |= dict.fromkeys(candidate.writes, f"the resource {name} records its requests")
        if "DELETE" not in candidate.methods and candidate.create:  # as a tool, it may have an undo that cancels
            del recorded[candidate.create.name]
        resources.append(Proposal(name, options, BY_NAMES, f"this resource undoes {undone}", tuple(notes)))
    # A resource's connection has only the scheme and host, and the tools' undos share it.
    prefix = split_server(server)[1] if resources else ""
    others = [
        replace(tool, target=replace(tool.http, path=prefix + tool.http.path), skip=recorded.get(tool.name, ""))
        for tool in tools
    ]
    findings = propose(others, from_llm)
    uncovered = {
        tool.name: f"{tool.http.method} {tool.http.path}: {reasons[tool.name]}" for tool in writes if reasons[tool.name]
    }
    return replace(findings, resources=resources, uncovered=uncovered)


class _Candidate:
    """The GET of one object, and the operations around it.

    Attributes:
        writes: For each operation that the resource would record, why it has no undo, or "" if it has one.
    """

    def __init__(self, read: FoundTool, item: re.Match[str], paths: _Paths) -> None:
        self._read = read
        self._item = item
        self._paths = paths
        self._shape = path_shape(item["collection"])
        self._noun = words(last_segment(self._shape))
        self.methods = paths[path_shape(read.http.path)]
        self.create = paths.get(self._shape, {}).get("POST")
        self._update = next((method for method in ("PATCH", "POST", "PUT") if method in self.methods), "PATCH")
        updates = [tool for method, tool in self.methods.items() if method in (self._update, "PUT")]
        self.writes = {tool.name: "" if tool.http.has_body else "it sends no fields to write back" for tool in updates}
        delete = self.methods.get("DELETE")
        if delete:
            self.writes[delete.name] = _DELETES
        if self.create:
            self.writes[self.create.name] = "" if delete else "the document has no DELETE for what it creates"

    def choose_name(self, taken: Collection[str]) -> str:
        """Return a name such as `shop.pet`, with as many of the path's earlier words as it needs to be free."""
        path = words(self._shape)
        counts = range(len(self._noun), len(path) + 1)
        names = [f"{self._read.http.connection}.{'_'.join(path[-count:])}" for count in counts]
        return next((name for name in names if name not in taken), f"{names[-1]}_{len(taken)}")

    def declare(self, server: str) -> tuple[dict[str, Any], list[str]]:
        """Return the resource's options, and what a person must check. Raises InvalidSuggestion."""
        self._check_readable()
        envelope, id_field, is_documented = self._find_id()
        notes = [] if is_documented else [f"No schema says that the id is in the field {id_field}: look at an object."]
        # The last parameter is named after the id's field, so a parent's parameter must have another name.
        collection = re.sub(r"\{[^}]*\}", lambda found: re.sub(r"[^{}\w]", "_", found[0]), self._item["collection"])
        parameter = id_field.removeprefix(_METADATA)
        collection = server + collection.replace(f"{{{parameter}}}", f"{{parent_{parameter}}}")
        item = f"{collection}/{{{id_field}}}"
        shown = self._read.output.fields[envelope] if envelope else self._read.output
        # A document that leaves out an object's fields may still name them as the filters of its list.
        filters = {} if is_documented else self._paths.get(self._shape, {}).get("GET", self._read).parameters
        fields = {**shown.fields, **filters}
        options: dict[str, Any] = {
            "collection": collection + _find_suffix(self.create or self._read),
            "item": item + self._item["suffix"],
            "envelope": envelope,
            "update": self._update != "PATCH" and self._update,
            "ignore": [name for name in fields if _CHANGES_BY_ITSELF.fullmatch("_".join(words(name)))],
        }
        if self.create:
            options["create"], doubts = hazards.check_create(self.create, id_field)
            notes += doubts
        notes.append(
            "Add any other list that can refer to an object to `referenced_by`, or an undo may delete it in use."
        )
        origin, prefix = split_server(server)
        if prefix:
            notes.append(f"Give the compensator's connection the URL {origin}, without {prefix}.")
        given = {option: value for option, value in options.items() if value}
        return given | {"referenced_by": list(self._find_references(server, item, id_field, envelope))}, notes

    def _check_readable(self) -> None:
        """Raise InvalidSuggestion if the read before a write could fail, and so stop a write that works today."""
        read = self._read
        has_no_body = read.http.statuses & {"200", "204"} == {"204"}
        if has_no_body or read.output.types - {"object"}:
            raise InvalidSuggestion(f"{read.name} does not return a JSON object")
        if required := _list_required_query(read):
            raise InvalidSuggestion(f"{read.name} needs the query parameter {required[0]}; declare that in `item`")
        for shape, methods in self._paths.items():
            is_beside = shape.rpartition("/")[0] == self._shape
            if is_beside and "GET" not in methods and methods.keys() & {self._update, "PUT", "DELETE"}:
                raise InvalidSuggestion(f"a resource would take {shape} for one of its objects")

    def _find_id(self) -> tuple[str, str, bool]:
        """Return the envelope, the id's field, and whether the schema confirms that field."""
        body = self._read.output.fields
        # `{pool_name}` may be the field `pool_name` or `name`. If neither exists, `id` is a guess.
        spelt = words(self._item["id"])
        wanted = [spelt, spelt[-1:], ["id"]]
        wrappers = [name for name in body if words(name) in (["data"], ["result"], self._noun)]
        envelopes = ["", *(name for name in wrappers if "object" in body[name].types)]
        for name_words in wanted:
            for envelope in envelopes:
                fields = body[envelope].fields if envelope else body
                nested = [_METADATA + name for name in fields.get("metadata", Schema()).fields]
                for name in (*fields, *nested):
                    if words(name.removeprefix(_METADATA)) == name_words:
                        return envelope, name, name_words[-1:] == spelt[-1:]
        if body and not envelopes[-1]:
            raise InvalidSuggestion(f"{self._read.name} returns no field that is named like {self._item['id']}")
        return envelopes[-1], "id", False

    def _find_references(self, server: str, item: str, id_field: str, envelope: str) -> Iterator[object]:
        """Yield the lists to which others can add, if they are below an object or can be filtered by its id."""
        for shape, methods in self._paths.items():
            listing = methods.get("GET")
            if listing is None or "POST" not in methods:
                continue
            parent, _, child = shape.rpartition("/")
            filters = [name for name in listing.parameters if words(name) == [*self._noun, *words(id_field)[-1:]]]
            if parent == f"{self._shape}/{{}}" and "{" not in child and not _list_required_query(listing):
                url = f"{item}/{child}{_find_suffix(listing)}"
            elif filters and "{" not in shape and shape != self._shape:
                url = f"{server}{listing.http.path}?{filters[0]}={{{id_field}}}"
            else:
                continue
            lists = [name for name, schema in listing.output.fields.items() if "array" in schema.types]
            if envelope in lists or not listing.output.fields:
                yield url
            elif lists:
                yield {"url": url, "items": lists[0]}


def _find_suffix(tool: FoundTool) -> str:
    """Return the ending of an operation's path, which can differ between a collection and its objects."""
    return next(filter(tool.http.path.endswith, (".json", "/", "")))


def _list_required_query(tool: FoundTool) -> list[str]:
    return [name for name, where in tool.http.locations.items() if where == "query" and name in tool.input.required]
