"""Recognise the writes to AWS that a plain HTTP client sends, such as minio's or one to a presigned URL. No I/O."""

from __future__ import annotations

import re
from collections.abc import Mapping

from amends.integrations.outgoing.bodies import FORM, media_type
from amends.integrations.outgoing.boto.operations import is_named_as_read
from amends.integrations.outgoing.routing import Target

_SCOPE = re.compile(r"/([\w-]+)/aws4_request")
_S3_HOST = re.compile(r"(?:^|\.)s3(?:[.-][\w.-]+)?\.amazonaws\.com(?:\.cn)?$")
_ACTION = re.compile(rb"(?:^|&)Action=(\w+)")
_VERSION_2_PARAMETERS = ("awsaccesskeyid", "signature", "expires")
_SEARCH = re.compile(r"/_(?:m?search|count|mget|explain|field_caps|analyze)(?:/|$)")
# By the service's name in a signature: the paths to which a POST only reads, or issues temporary credentials.
_READING_PATHS = {
    "aoss": _SEARCH,
    "es": _SEARCH,
    "aps": re.compile(r"/api/v1/(?:query|query_range|series|labels)$"),
    "bedrock": re.compile(r"^/(?:model|openai|anthropic)/|/apply$|/retrieve(?:AndGenerate\w*)?$|^/rerank$"),
    "bedrock-mantle": re.compile(r"/(?:chat/completions|responses|messages)"),
    "rolesanywhere": re.compile(r"^/sessions$"),
    "sagemaker": re.compile(r"^/endpoints/[^/]+/invocations"),
}


def find_service(target: Target, headers: Mapping[str, str]) -> str | None:
    """Return the AWS service for which a request is signed, at any endpoint, or None if it is not for AWS."""
    authorization = headers.get("authorization", "")
    query = {name.lower(): value for name, value in target.query.items()}
    credential = authorization if authorization.startswith("AWS4-") else str(query.get("x-amz-credential", ""))
    if scope := _SCOPE.search(credential):
        return scope[1]
    has_version_2 = authorization.startswith("AWS ") or {"awsaccesskeyid", "signature"} <= query.keys()
    return "s3" if has_version_2 or _S3_HOST.search(target.host) else None  # a form upload is signed in its body


def is_write(service: str, method: str, target: Target, headers: Mapping[str, str], body: bytes | None) -> bool:
    """Return whether a request to a service may change something."""
    if operation := find_operation(target, headers, body):
        return not is_named_as_read(service, operation)
    if method != "POST":
        return method not in ("GET", "HEAD", "OPTIONS")
    if service == "s3":
        return "select" not in target.query
    return service not in _READING_PATHS or _READING_PATHS[service].search(target.parts.path) is None


def is_part_of_signature(parameter: str) -> bool:
    """Return whether a query parameter belongs to a presigned URL, and so differs each time the URL is made."""
    return parameter.lower().startswith("x-amz-") or parameter.lower() in _VERSION_2_PARAMETERS


def find_operation(target: Target, headers: Mapping[str, str], body: bytes | None) -> str:
    """Return the operation that a request of the JSON or query protocol names, or ""."""
    if "x-amz-target" in headers:
        return headers["x-amz-target"].rpartition(".")[2]
    if isinstance(action := target.query.get("Action"), str):
        return action
    is_form = body is not None and media_type(headers) == FORM and not target.path
    return found[1].decode() if is_form and (found := _ACTION.search(body or b"")) else ""
