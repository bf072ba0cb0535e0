"""Check the options of a declared resource, and turn them into a `Resource`. No I/O."""

from __future__ import annotations

import re
from collections.abc import Callable, Mapping, Sequence
from typing import Any, NotRequired, TypedDict
from urllib.parse import parse_qsl, unquote

import jmespath
from jmespath.exceptions import JMESPathError

from amends.integrations.catalog.leaves import list_leaves
from amends.integrations.catalog.rest.headers import find_tenant_names
from amends.integrations.catalog.rest.resource import PARAMETER, Resource, Search
from amends.integrations.catalog.service import Json
from amends.integrations.outgoing.redaction import is_query_credential, is_secret_name
from amends.tools.contracts.url_patterns import parse_url_pattern
from amends.tools.definition.options import refuse_unknown
from amends.tools.errors import ContractError
from amends.tools.overrides.request_spec import is_free_header, require_mapping

_NAME = re.compile(r"[a-z][a-z0-9_]*(\.\w+)+", re.ASCII)
_ORIGIN = re.compile(r"^\w+://[^/]*")
_NESTED_ID = re.compile(r"\{(\w+\.)+(\w+)\}")
_ACTION = re.compile(r"(?!(create|update|replace|delete)$)[A-Za-z][\w-]*(/[\w-]+)*", re.ASCII)
_SECRET_HEADER = re.compile(r"auth|session|jwt|bearer|key$", re.IGNORECASE)


class ResourceOptions(TypedDict):
    """The options of a resource, in `resource` or under `resources` in a contract file.

    Only `collection` and `referenced_by` are required.

    Attributes:
        collection: The URL to which a POST creates an object. `{name}` matches within one path segment.
        referenced_by: The lists that must be empty before an object is deleted, or `[]` if nothing can refer to one.
            Each is a path, in which `{name}` is a parameter of `item` or a field of the object. `{url: ..., items:
            ...}` selects the list from the response with JMESPath. Only its first page is read.
        item: The URL of one object, whose last parameter is named after the id's field, as in `{metadata.name}`. The
            default is the collection with `/{id}`. Every read and undo sends its query, as in `?api-version=7`.
        ignore: The fields that the service changes by itself, such as `updated_at` or `author.followers`. amends does
            not see anyone else's change to them. It also takes harmless headers, and query parameters as `?name`.
        envelope: The key under which responses hold the object, such as `data`. An undo wraps its request if the call
            did.
        as_sent: For each field that a request takes in another form than a response shows, the JMESPath expression
            that converts it, as in `{assignee: assignee.login}`.
        update: The method of an update: `PATCH`, which is the default, `POST` or `PUT`. PUT is always covered.
        headers: The headers that select a tenant or a version. Their values are recorded, and an undo repeats them.
        soft_delete: The values that mark an object as deleted, as in `{archived: true}`.
        actions: The POSTs below an object's URL that are undone completely by writing some fields back, with those
            fields, as in `{close: [state]}`.
        send_whole: Whether a restore must send all fields, because an update clears those that it leaves out.
        search: How to find the object of a create whose response was lost, as in `{url: "/contacts?ref={key}",
            key_field: ref}`. amends adds the call's key to its body, as the field `key_field`. `items` selects the
            list from the response. With `proves_absence: true`, an empty list means that nothing was created.
        create: Further options for the `request` of a create, such as `key_header` or `existed_when`.
        redact: Further names of secret fields.
        keep: The names of fields that only look secret.
    """

    collection: str
    referenced_by: Sequence[str | Mapping[str, str]]
    item: NotRequired[str]
    ignore: NotRequired[Sequence[str]]
    envelope: NotRequired[str]
    as_sent: NotRequired[Mapping[str, str]]
    update: NotRequired[str]
    headers: NotRequired[Sequence[str]]
    soft_delete: NotRequired[Mapping[str, Any]]
    actions: NotRequired[Mapping[str, Sequence[str]]]
    send_whole: NotRequired[bool]
    search: NotRequired[Mapping[str, Any]]
    create: NotRequired[Mapping[str, Any]]
    redact: NotRequired[Sequence[str]]
    keep: NotRequired[Sequence[str]]


def parse_options(name: str, options: dict[str, Any], at: Callable[..., str]) -> Resource:
    """Return the resource that some options declare. Raises ContractError.

    Args:
        at: Returns the location and name of an option, with which its error message begins.
    """

    def require(option: str, holds: object, remedy: str) -> None:
        if not holds:
            raise ContractError(f"{at(option)} {remedy}.")

    def texts(option: str) -> tuple[str, ...]:
        given = options.get(option, ())
        require(option, _is_names(given), "must be a list of names, in square brackets")
        return tuple(given)

    def path(option: str, url: object) -> str:
        found = url.removeprefix(origin) if isinstance(url, str) else ""
        found = found.replace(nested[0], f"{{{nested[2]}}}") if nested else found
        # A path has only printable ASCII, and braces only around parameters. A leading `//` would name a host.
        is_valid = re.fullmatch(r"/(?!/)[!-~]*", found) and not re.search("[{}#]", PARAMETER.sub("", found))
        require(option, is_valid, f"must name a path at {origin}, with %20 for spaces and parameters such as {{id}}")
        return found

    def expression(option: str, text: object) -> str:
        try:
            return str(jmespath.compile(text if isinstance(text, str) else "").expression)
        except (JMESPathError, RecursionError):
            raise ContractError(
                f"{at(option)}: {text!r:.100} must be a JMESPath expression, such as user.id."
            ) from None

    def listing(option: str, given: object, *other_keys: str) -> tuple[str, str]:
        if isinstance(given, str):
            given = {"url": given}
        each = require_mapping(at(option), given, ("url", "items", *other_keys))
        url = path(option, each.get("url"))
        items = expression(option, each["items"]) if "items" in each else ""
        return url, items

    def search(given: Json) -> Search:
        url, items = listing("search", given, "key_field", "proves_absence")
        is_complete = "{key}" in url and _is_names([given.get("key_field")])
        require("search", is_complete, 'must be like {url: "/contacts?ref={key}", key_field: ref}')
        is_plain = options.get("create", {}).keys().isdisjoint(("key_header", "key_field", "existed_when"))
        require("search", is_plain, "cannot serve a create with `key_header`, `key_field` or `existed_when`")
        return Search(url, items, given["key_field"], given.get("proves_absence") is True)

    require("", _NAME.fullmatch(name), "must be named after its connection and its kind, such as crm.contact")
    for option in options:  # one at a time, so that the error has the option's own line
        refuse_unknown(at(option), {option: None}, ResourceOptions.__annotations__)
    nested = _NESTED_ID.search(str(options.get("item")))
    listed = parse_url_pattern(at("collection"), options.get("collection"))
    origin = _ORIGIN.findall(listed.text)[0]
    default_item = listed.text.rstrip("/") + "/{id}"
    if listed.text.endswith("/"):  # such a service expects the slash on all its URLs
        default_item += "/"
    item, _, query = path("item", options.get("item", default_item)).partition("?")
    is_plain = "{" not in unquote(query) and not any(is_query_credential(key) for key, _ in parse_qsl(query))
    require("item", is_plain, "can have only fixed values in its query, and no credential")
    names = parse_url_pattern(at("item"), origin + item).names
    require("item", names and names[-1] not in listed.names, "must end with a parameter of its own, named after the id")
    require("item", not nested or nested[2] == names[-1], "can have a dot only in its last parameter")
    require(
        "referenced_by",
        isinstance(options.get("referenced_by"), list | tuple),
        'must list what could refer to an object, as in ["/notes?contact={id}"], or be [] if nothing can',
    )
    require("update", options.get("update", "PATCH") in ("PATCH", "POST", "PUT"), "must be PATCH, POST or PUT")
    for header in texts("headers"):
        may_be_secret = _SECRET_HEADER.search(header) and not find_tenant_names([header])
        is_safe = is_free_header(header) and not is_secret_name(header) and not may_be_secret
        remedy = "Its value would be recorded, so list only headers that hold no secret and do not route the request"
        require("headers", is_safe, f"cannot have {header!r}. {remedy}")
    soft_delete = options.get("soft_delete", {})
    is_json = isinstance(soft_delete, dict) and all(
        isinstance(each, str | int | None) for each in list_leaves(soft_delete).values()
    )
    require("soft_delete", is_json, "must give the values that mark an object as deleted, as in {archived: true}")
    actions = require_mapping(at("actions"), options.get("actions", {}))
    for action, fields in actions.items():
        remedy = "Name a path below the object, other than create, update, replace and delete"
        require("actions", _ACTION.fullmatch(action), f"cannot have {action!r}. {remedy}")
        require("actions", fields and _is_names(fields), "must list the fields of each action, as in {close: [state]}")
    require("send_whole", isinstance(options.get("send_whole", False), bool), "must be true or false")
    require("envelope", isinstance(options.get("envelope", ""), str), "must be the key that holds the object")
    require("create", isinstance(options.get("create", {}), dict), "must be a mapping of the options of a `request`")
    as_sent = require_mapping(at("as_sent"), options.get("as_sent", {}))
    return Resource(
        name,
        origin,
        path("collection", listed.text),
        item,
        id_path=tuple(nested[0][1:-1].split(".")) if nested else (names[-1],),
        referenced_by=tuple(listing("referenced_by", each) for each in options["referenced_by"]),
        ignore=texts("ignore"),
        as_sent={field: expression("as_sent", text) for field, text in as_sent.items()},
        envelope=options.get("envelope", ""),
        send_whole=options.get("send_whole", False),
        redact=texts("redact"),
        keep=texts("keep"),
        query=query,
        update=options.get("update", "PATCH"),
        headers=tuple(header.lower() for header in texts("headers")),
        key_header=str(options.get("create", {}).get("key_header", "")).lower(),
        soft_delete=soft_delete,
        actions=actions,
        search=search(require_mapping(at("search"), options["search"])) if "search" in options else None,
    )


def _is_names(given: object) -> bool:
    return isinstance(given, list | tuple) and all(isinstance(each, str) and each for each in given)
