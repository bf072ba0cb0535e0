"""Decides what a response says about its request, and converts it to a recorded output and back.

`succeeded_when`, `accepted_when`, `refused_when` and `unknown_when` are written like an undo's conditions.

    Response                                                    Outcome
    matches `unknown_when`, or options with different meanings  unknown
    matches one other `*_when` option                           that option
    202                                                         accepted
    another 2xx, with no `succeeded_when` and no error report   succeeded
    4xx, except 408, 409 and 499                                refused
    anything else                                               unknown

A refusal speaks only for the last try. After a redirect, or a retry inside the client, it makes the outcome unknown.

An HTML page counts as an error report, and so does a body such as `{"ok": false}`. A request that fails to connect
counts as having had no effect. The outcome is unknown if a redirect turns the write into a GET, unless that is a 303,
or a 302 to another path. A 401 or 407 that the client answers with credentials does not count as a try.

`output` is the response's JSON object. `output._response` has the `status`, the `headers` `location`, `etag` and
`content-type`, and a `body` that is not an object.
"""

from __future__ import annotations

import json
from collections.abc import Mapping
from dataclasses import dataclass, field, replace
from enum import Enum
from typing import Any

from amends.compensators.declarative.conditions import holds
from amends.schemas.payload.codec import Cut, SecretDigest
from amends.tools.arguments.error_results import Source, reported_error
from amends.tools.http_errors import is_refusal as is_refusal
from amends.tools.overrides.request_spec import BODY, ResponseCase

RESPONSE = "_response"
"""The field of an output that has the status, some headers, and a body that is not a JSON object."""
REPLAYED_HEADER = "Amends-Replayed"

_RECORDED_HEADERS = ("content-type", "etag", "location")


class Verdict(Enum):
    """Whether a call took effect. The values are the options that declare it."""

    SUCCEEDED = "succeeded_when"
    ACCEPTED = "accepted_when"
    REFUSED = "refused_when"
    UNKNOWN = "unknown_when"


@dataclass(frozen=True, slots=True)
class Response:
    """A response of any client.

    Attributes:
        headers: By lowercase name.
        body: None if it is a stream that only the caller may read.
        redirects: The statuses of the redirects that led to it.
        method: The method of the last request, which a redirect may have changed.
        path: The path of the last request.
        request_headers: Those of the last request, if the client adds credentials only while it sends.
        error: For a read, the exception that the client has raised because of the status.
    """

    status: int
    headers: Mapping[str, str]
    body: bytes | None
    redirects: tuple[int, ...] = ()
    method: str = ""
    path: str = ""
    request_headers: Mapping[str, str] = field(default_factory=dict, repr=False)
    error: Exception | None = field(default=None, repr=False)

    @property
    def is_page(self) -> bool:
        """Whether it is an HTML page, which may come from a gateway or a login form."""
        return "html" in self.headers.get("content-type", "") and (self.body or b"").lstrip().startswith(b"<")


def classify(
    cases: Mapping[str, tuple[ResponseCase, ...]], response: Response, body: Any, input: Mapping[str, Any]
) -> tuple[Verdict, str]:
    """Return what a response with this parsed body means, and why. The reason quotes nothing but the status."""
    status = response.status
    root = {"input": input, BODY: body}
    seen = f"the service answered {status}"
    applicable = [(Verdict(name), case) for name, each in cases.items() for case in each if _applies(case, response)]
    matched = {verdict for verdict, case in applicable if not case.condition or holds(case.condition, root)}
    if len(matched) == 1 or Verdict.UNKNOWN in matched:
        verdict = matched.pop() if len(matched) == 1 else Verdict.UNKNOWN
        return verdict, f"{seen}, which matches {verdict.value}"
    if matched:
        return Verdict.UNKNOWN, f"{seen}, which matches {' and '.join(sorted(each.value for each in matched))}"
    if isinstance(body, Cut) and applicable and not (is_refusal(status) and _all_refuse(applicable)):
        return Verdict.UNKNOWN, f"{seen}, with a body that the contract's conditions could not read"
    if is_refusal(status):
        return Verdict.REFUSED, seen
    if status // 100 != 2:
        return Verdict.UNKNOWN, seen
    if response.is_page or reported_error(body, Source.WRITE_RESPONSE):
        return Verdict.UNKNOWN, f"{seen}, with a body that may report an error"
    if status == 202:
        return Verdict.ACCEPTED, seen
    if Verdict.SUCCEEDED.value in cases:
        return Verdict.UNKNOWN, f"{seen}, which does not match succeeded_when"
    return Verdict.SUCCEEDED, seen


def looks_successful(
    cases: Mapping[str, tuple[ResponseCase, ...]], response: Response, body: Any, input: Mapping[str, Any]
) -> bool:
    """Return whether a caller may take a response for a success, because neither its status nor its body objects."""
    if response.status >= 400 or reported_error(body, Source.WRITE_RESPONSE):
        return False
    errors = (*cases.get(Verdict.UNKNOWN.value, ()), *cases.get(Verdict.REFUSED.value, ()))
    root = {"input": input, BODY: body}
    return not any(_applies(case, response) and case.condition and holds(case.condition, root) for case in errors)


def _applies(case: ResponseCase, response: Response) -> bool:
    return response.status // 100 == 2 if case.status is None else response.status == case.status


def _all_refuse(cases: list[tuple[Verdict, ResponseCase]]) -> bool:
    return all(verdict is Verdict.REFUSED for verdict, _ in cases)


def was_turned_into_read(method: str, path: str, response: Response) -> bool:
    """Return whether a redirect made the client read a resource that has moved, instead of writing to it.

    After 303, and after 302 to another path, the write has been made and the response is its result.
    """
    if not response.redirects or response.method == method:
        return False
    first = next((status for status in response.redirects if status not in (307, 308)), 301)
    return first == 301 or (first == 302 and response.path.rstrip("/").endswith(path.rstrip("/")))


def build_output(response: Response, body: Any) -> dict[str, Any]:
    """Return the output to record for a response, still with its secrets."""
    headers = {name: response.headers[name] for name in _RECORDED_HEADERS if name in response.headers}
    about = {"status": response.status, "headers": headers}
    if isinstance(body, dict) and RESPONSE not in body:
        return {**body, RESPONSE: about}
    return {RESPONSE: {**about, BODY: body}}


def rebuild_response(output: Any) -> Response | None:
    """Return the response that an output stands for, or None if its body was not recorded.

    An output that a probe or an operator supplied becomes the body of a 200.
    """
    about: dict[str, Any] = {}
    body = output
    if isinstance(output, dict) and isinstance(output.get(RESPONSE), dict):
        body = dict(output)
        about = body.pop(RESPONSE)
        body = about.get(BODY, body)
    if isinstance(body, Cut):
        return None
    headers = {"content-type": "application/json", **{n: str(v) for n, v in about.get("headers", {}).items()}}
    if body is None or (isinstance(body, str) and "json" not in headers["content-type"]):
        content = (body or "").encode()
    else:
        content = json.dumps(body, default=_placeholder_text).encode()
    headers |= {"content-length": str(len(content)), REPLAYED_HEADER.lower(): "true"}
    return Response(about.get("status", 200), headers, content)


def without_encoding(response: Response) -> Response:
    """Return a response whose headers describe its body as it is now, after the client has decoded it."""
    headers = {name: value for name, value in response.headers.items() if not name.endswith("-encoding")}
    return replace(response, headers=headers | {"content-length": str(len(response.body or b""))})


def _placeholder_text(value: object) -> str:
    return "(secret)" if isinstance(value, SecretDigest) else "(truncated)" if isinstance(value, Cut) else str(value)
