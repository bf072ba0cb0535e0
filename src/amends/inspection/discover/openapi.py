"""Read tools from an OpenAPI 3 or Swagger 2 document. An operation's arguments include the fields of its body."""

from __future__ import annotations

import json
import logging
import re
from collections.abc import Mapping
from pathlib import Path
from typing import Any

from amends.common.extras import install_command
from amends.inspection.discover.model import DiscoveryError, FoundTool, HttpOperation
from amends.inspection.discover.schemas import SCALARS, Schema, dereference, mapping, read_schema, sequence
from amends.schemas.inputs.text_files import UnreadableFileError, odd_space_hint, read_text

logger = logging.getLogger(__name__)

DOCUMENT_BYTES_MAX = 64 * 1024 * 1024

_METHODS = ("get", "head", "post", "put", "patch", "delete")
_LOCATIONS = {"path": "path", "query": "query", "header": "headers", "formData": "form"}
_EXTERNAL_REFERENCE = re.compile(r"""\$ref["']?\s*:\s*["']?([\w.][^"'#\s]*)""")
_BUNDLE = "bundle it into one file"
_FORM = "application/x-www-form-urlencoded"


def read_document(path: Path) -> Mapping[str, Any]:
    """Return a JSON or YAML document. Raises DiscoveryError."""
    document = mapping(_parsed(path))
    if not str(document.get("openapi", document.get("swagger"))).startswith(("2", "3")):
        raise DiscoveryError(f"{path} is not an OpenAPI document: it has neither `openapi: 3.x` nor `swagger: 2.0`")
    return document


def find_server(document: Mapping[str, Any]) -> str:
    """Return the URL that the document's paths are below, which may lack the scheme and the host."""
    if "swagger" in document:
        scheme = max(sequence(document.get("schemes")), key="https".__eq__, default="https")
        origin = f"{scheme}://{document['host']}" if document.get("host") else ""
        return f"{origin}{document.get('basePath') or ''}"
    server = mapping(next(iter(sequence(document.get("servers"))), None))
    url = str(server.get("url", ""))
    for name, variable in mapping(server.get("variables")).items():
        url = url.replace(f"{{{name}}}", str(mapping(variable).get("default")))
    return url


def split_server(url: str) -> tuple[str, str]:
    """Return a URL's scheme and host without any password, and its path. Each may be empty."""
    found = re.fullmatch(r"(?s)(?:(\w+:)?//(?:[^/]*@)?([^/]*))?\.?/*(.*)", url)
    assert found is not None
    origin = f"{found[1] or 'https:'}//{found[2]}" if found[2] else ""
    return origin, f"/{found[3]}".rstrip("/")


def list_operations(document: Mapping[str, Any], connection: str) -> list[FoundTool]:
    """Return a document's operations as tools. Raises DiscoveryError."""
    tools: dict[str, FoundTool] = {}
    for url, given in mapping(document.get("paths")).items():
        item = dereference(given, document)
        if not item and (reference := mapping(given).get("$ref")):  # its writes would be missing from every list
            raise DiscoveryError(f"the path {url} refers to {reference}, which is not in the document; {_BUNDLE}")
        for method in (each for each in _METHODS if each in item):
            tool = _operation(document, str(url), method, item, connection)
            if tools.setdefault(tool.name, tool) is not tool:
                raise DiscoveryError(f"two operations are called {tool.name!r}; give each its own operationId")
    return list(tools.values())


def _parsed(path: Path) -> object:
    try:
        text = read_text(path, DOCUMENT_BYTES_MAX)
        if text.lstrip().startswith("<"):
            raise DiscoveryError(f"{path} is an HTML or XML page; save the JSON or YAML file that it displays")
        if found := _EXTERNAL_REFERENCE.search(text):
            logger.warning("%s refers to other files, such as %r, which are not read; %s.", path, found[1], _BUNDLE)
        if path.suffix.lower() == ".json" or text.lstrip().startswith("{"):
            return json.loads(text)
    except UnreadableFileError as error:
        raise DiscoveryError(f"cannot read the OpenAPI document: {error}") from None
    except (ValueError, RecursionError) as error:
        raise DiscoveryError(f"{path} is not valid JSON: {error}") from None
    try:
        import yaml
    except ImportError:
        raise DiscoveryError(f"reading {path} needs PyYAML: {install_command('overlay')}") from None
    try:
        return yaml.safe_load(text)
    except (yaml.YAMLError, ValueError, RecursionError) as error:
        raise DiscoveryError(f"{path} is not valid YAML: {error}{odd_space_hint(text)}") from None


def _operation(document: object, url: str, method: str, item: Mapping[str, Any], connection: str) -> FoundTool:
    operation = mapping(item[method])
    implied = [{"name": name, "in": "path"} for name in re.findall(r"\{([^}]*)\}", url)]
    given = (*implied, *sequence(item.get("parameters")), *sequence(operation.get("parameters")))
    parameters = [dereference(each, document) for each in given]
    request = next((each for each in parameters if each.get("in") == "body"), operation.get("requestBody"))
    location, body = _content(dereference(request, document), document)
    properties = dict(body.fields)
    required = set(body.required & set(properties))
    locations = dict.fromkeys(properties, location)
    for parameter in parameters:
        name = str(parameter.get("name"))
        where = _LOCATIONS.get(str(parameter.get("in")))
        if where is not None and name.lower() != "authorization":  # a connection supplies the credentials
            schema = read_schema(parameter.get("schema", parameter), document)
            # A URL holds only text, so the id "10000" of a response fits a parameter that is declared as a number.
            properties[name] = Schema(SCALARS) if schema.is_scalar else schema
            locations[name] = where
            if where == "path" or parameter.get("required"):
                required.add(name)
    responses = sorted(mapping(operation.get("responses")).items(), key=lambda each: str(each[0]))
    statuses = frozenset(str(status) for status, _ in responses)
    successes = [dereference(response, document) for status, response in responses if str(status).startswith("2")]
    outputs = [_content(each, document)[1] for each in successes]
    texts = [operation.get("summary"), operation.get("description"), *(each.get("description") for each in successes)]
    return FoundTool(
        str(operation.get("operationId") or "_".join([method, *re.findall(r"\w+", url)])),
        HttpOperation(connection, method.upper(), url, locations, statuses, request is not None),
        Schema(frozenset({"object"}), properties, frozenset(required)),
        next((each for each in outputs if each != Schema()), Schema()),
        " ".join(_sentence(text) for text in texts if isinstance(text, str) and text.strip()),
    )


def _sentence(text: str) -> str:
    """Return a text without HTML tags, on one line and with a full stop."""
    return " ".join(re.sub(r"</?\w[^<>]*>", " ", text).split()).rstrip(".") + "."


def _content(message: Mapping[str, Any], document: object) -> tuple[str, Schema]:
    """Return how a request's or response's body is sent, `json` or `form`, and its schema."""
    content = mapping(message.get("content", {"json": message}))  # Swagger 2 has the schema in the message itself
    kind = next((each for each in content if "json" in str(each) or each == "*/*"), _FORM)
    return "form" if kind == _FORM else "json", read_schema(mapping(content.get(kind)).get("schema"), document)
