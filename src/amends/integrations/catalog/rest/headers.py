"""Record the headers of a call that its undo must repeat, or must know about. No I/O.

A header can select a tenant, whose object has the same URL as another tenant's. The undo repeats the declared headers.
Of any other header that is not known to be harmless, only the name is recorded.

The record is stored in the step's images, under `_response`.
"""

from __future__ import annotations

import re
from collections.abc import Iterable, Mapping

from amends.integrations.catalog.rest.attribution import is_secret
from amends.integrations.catalog.rest.resource import Resource
from amends.integrations.catalog.service import Json
from amends.integrations.outgoing.redaction import is_secret_name
from amends.integrations.outgoing.responses import RESPONSE
from amends.tools.step import Step

_ALWAYS_RECORDED = ("accept", "accept-language", "content-type", "if-match")
_HARMLESS = re.compile(
    r"connection|keep-alive|origin|referer|date|expect|te|pragma|cache-control|prefer|priority|baggage|b3"
    r"|newrelic|x-requested-with|x-forwarded-for|.*user-agent|.*(trace|idempoten|csrf).*"
    r"|(accept-(encoding|charset)|(if|sec|proxy|transfer|amends|x-b3|x-datadog|x-stainless)-.*)"
    r"|content-(length|encoding|md5|digest)|.*(req|request|correlation|span)[-_]?(uu)?id"
)
_SCOPE = (
    r"(tenant|org|organi[sz]ation|account|workspace|project|company|customer|namespace|realm|store|shop|site|team"
    r"|profile|on-behalf-of|sudo)[-_]?(id|uuid|key|slug|name|code|domain|token)?"
)
_TENANT = re.compile(rf"(\?|[^?]*[-_])?{_SCOPE}")  # `X-Org-Id` and `?org`, but not `?notify_customer`


def record_headers(of: Resource, headers: Mapping[str, str]) -> Json:
    """Return a call's headers by name, with None for each value that is not recorded."""
    recorded: Json = {}
    for name, value in headers.items():
        if name in (*_ALWAYS_RECORDED, *of.headers):
            holds_secret = of.hide_secrets({name: value})[name] != value
            recorded[name] = None if holds_secret else value
        elif _TENANT.fullmatch(name):  # even if it also looks like a credential, as `X-Tenant-Token` does
            recorded[name] = None
        else:
            is_irrelevant = _HARMLESS.fullmatch(name) or is_secret_name(name) or name == of.key_header
            if not is_irrelevant:
                recorded[name] = None
    return recorded


def list_declarable(recorded: Json) -> list[str]:
    """Return the names of the recorded headers that a declaration may list, now or earlier."""
    return [name for name in recorded if name not in _ALWAYS_RECORDED]


def find_recorded(of: Resource, step: Step) -> Json:
    """Return the result of `record_headers` for a step. After a lost response, only those in its input are known."""
    for image in (step.captured, step.written):
        if isinstance(image, dict) and RESPONSE in image:
            return dict(image[RESPONSE])
    sent = step.input["headers"]
    names = (*of.headers, *find_tenant_names(sent))
    return {name: None if is_secret(sent.get(name)) else sent.get(name) for name in names}


def split_headers(of: Resource, recorded: Json) -> tuple[dict[str, str], list[str]]:
    """Return the headers that an undo can repeat, and the names of the others that are not ignored."""
    allowed = (*_ALWAYS_RECORDED, *of.headers)
    known = {name: value for name, value in recorded.items() if name in allowed and isinstance(value, str)}
    return known, sorted(name for name in recorded if name not in known and not of.ignores_header(name))


def find_tenant_names(names: Iterable[str]) -> list[str]:
    """Return the headers and query parameters whose names suggest that they select a tenant."""
    return [name for name in names if _TENANT.fullmatch(name.lower())]


def describe_unknown(names: Iterable[str]) -> str:
    return (
        f"the call's {', '.join(names)} may select another object than the undo would reach. If so, restore the object "
        "by hand, and declare that for later calls in the resource's `headers`, or in the query of its `item`. "
        "Otherwise list it in `ignore`"
    )
