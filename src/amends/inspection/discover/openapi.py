"""Read tools from an OpenAPI 3 document. Each operation is a tool, whose arguments include the fields of its body."""

from __future__ import annotations

import json
import re
from collections.abc import Mapping
from pathlib import Path
from typing import Any

from amends.common.extras import install_command
from amends.inspection.discover.model import DiscoveryError, FoundTool, HttpOperation
from amends.inspection.discover.schemas import SCALARS, Schema, dereference, mapping, read_schema, sequence
from amends.schemas.inputs.text_files import UnreadableFileError, read_text

DOCUMENT_BYTES_MAX = 64 * 1024 * 1024

_METHODS = ("get", "head", "post", "put", "patch", "delete")
_LOCATIONS = {"path": "path", "query": "query", "header": "headers"}
_FORM = "application/x-www-form-urlencoded"


def read_openapi_tools(path: Path, connection: str) -> list[FoundTool]:
    """Return the operations of a JSON or YAML document. Raises DiscoveryError."""
    document = mapping(_parsed(path))
    if not str(document.get("openapi", "")).startswith("3"):
        hint = "; convert this Swagger 2 document first" if "swagger" in document else ""
        raise DiscoveryError(f"{path} is not an OpenAPI 3 document{hint}")
    tools: dict[str, FoundTool] = {}
    for url, given in mapping(document.get("paths")).items():
        item = dereference(given, document)
        for method in (each for each in _METHODS if each in item):
            tool = _operation(document, str(url), method, item, connection)
            if tools.setdefault(tool.name, tool) is not tool:
                raise DiscoveryError(f"{path}: two operations are called {tool.name!r}; give each its own operationId")
    return list(tools.values())


def _parsed(path: Path) -> object:
    try:
        text = read_text(path, DOCUMENT_BYTES_MAX)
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
        raise DiscoveryError(f"{path} is not valid YAML: {error}") from None


def _operation(document: object, url: str, method: str, item: Mapping[str, Any], connection: str) -> FoundTool:
    operation = mapping(item[method])
    location, body = _content(dereference(operation.get("requestBody"), document), document)
    properties = dict(body.properties or {})
    required = set(body.required & set(body.properties or ()))
    locations = dict.fromkeys(properties, location)
    implied = [{"name": name, "in": "path"} for name in re.findall(r"\{([^}]*)\}", url)]
    for given in (*implied, *sequence(item.get("parameters")), *sequence(operation.get("parameters"))):
        parameter = dereference(given, document)
        name = str(parameter.get("name"))
        where = _LOCATIONS.get(str(parameter.get("in")))
        if where is not None and name.lower() != "authorization":  # a connection supplies the credentials
            schema = read_schema(parameter.get("schema"), document)
            # A URL holds only text, so the id "10000" of a response fits a parameter that is declared as a number.
            properties[name] = Schema(SCALARS) if schema.is_scalar else schema
            locations[name] = where
            if where == "path" or parameter.get("required"):
                required.add(name)
    responses = sorted(mapping(operation.get("responses")).items(), key=lambda each: str(each[0]))
    successes = [dereference(response, document) for status, response in responses if str(status).startswith("2")]
    outputs = [_content(each, document)[1] for each in successes]
    texts = [operation.get("summary"), operation.get("description"), *(each.get("description") for each in successes)]
    return FoundTool(
        str(operation.get("operationId") or "_".join([method, *re.findall(r"\w+", url)])),
        HttpOperation(connection, method.upper(), url, locations, frozenset(str(status) for status, _ in responses)),
        Schema(frozenset({"object"}), properties, frozenset(required)),
        next((each for each in outputs if each != Schema()), Schema()),
        " ".join(_sentence(text) for text in texts if isinstance(text, str) and text.strip()),
    )


def _sentence(text: str) -> str:
    """Return a text without HTML tags, on one line and with a full stop."""
    return " ".join(re.sub(r"</?\w[^<>]*>", " ", text).split()).rstrip(".") + "."


def _content(message: Mapping[str, Any], document: object) -> tuple[str, Schema]:
    """Return how a request's or response's body is sent, `json` or `form`, and its schema."""
    content = mapping(message.get("content"))
    kind = next((each for each in content if "json" in str(each) or each == "*/*"), _FORM)
    return "form" if kind == _FORM else "json", read_schema(mapping(content.get(kind)).get("schema"), document)
