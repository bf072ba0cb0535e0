"""Converts the bodies of requests and responses to the values that are recorded, and back.

Streams, binary and multipart bodies, and request bodies over 128 KiB pass intact and are recorded as truncated. An undo
that needs a value from such a body opens an incident.
"""

from __future__ import annotations

import hashlib
import json
import re
import zlib
from collections.abc import Mapping
from typing import Any
from urllib.parse import parse_qsl, quote, unquote_plus

from amends.schemas.payload.codec import Cut, encode_payload

FORM = "application/x-www-form-urlencoded"

PARSED_BYTES_MAX = 8 * 1024 * 1024
RECORDED_BYTES_MAX = 128 * 1024
"""The limit for a request's body. The producer itself truncates a large response, after it has resolved the undo."""

_ANY_HEADER = zlib.MAX_WBITS | 32
_BRACKETED = re.compile(r"([^\[\]]+)((?:\[[^\[\]]*\]){1,32})")
_FORM_START = re.compile(rb"[\w%.+~\[\]-]+=")
_BOUNDARY = re.compile(r'boundary="?([^";]+)')
_PLAIN_WORDS = re.compile(rb"(?:[\w.,:!'-]{1,15}(?:\s+|$)){1,50}")  # too short to be tokens, and not markup or a form


def media_type(headers: Mapping[str, str]) -> str:
    """Return the content type in lowercase, without its parameters."""
    return headers.get("content-type", "").partition(";")[0].strip().lower()


def is_worth_buffering(status: int, headers: Mapping[str, str]) -> bool:
    """Return whether to read a response whose caller may want a stream: it is short, or it is JSON or a page."""
    if (length := _content_length(headers)) is not None:
        return length <= PARSED_BYTES_MAX
    return status == 204 or media_type(headers).endswith(("/json", "+json", "/html"))


def decompress(headers: Mapping[str, str], body: bytes) -> bytes:
    """Return a body without its gzip or zlib encoding, for a client that leaves that to its caller."""
    if headers.get("content-encoding", "").lower() not in ("gzip", "deflate"):
        return body
    try:
        return zlib.decompressobj(_ANY_HEADER).decompress(body, PARSED_BYTES_MAX + 1)
    except zlib.error:
        return body


def describe_request_body(headers: Mapping[str, str], body: bytes | None) -> Cut:
    """Return only a body's size and digest. None stands for a stream."""
    return _unread(headers) if body is None else _cut(body, len(body))


def parse_request_body(headers: Mapping[str, str], body: bytes | None) -> Any:
    """Return a JSON or form body as data, an empty one as None, and any other as a `Cut`. None stands for a stream."""
    if body is None:
        return _unread(headers)
    if not body:
        return None
    if len(body) <= PARSED_BYTES_MAX:
        try:
            if body.lstrip()[:1] in (b"{", b"[") or media_type(headers).endswith("json"):
                return json.loads(body)
            if media_type(headers) == FORM and _FORM_START.match(body):  # urllib gives any body this type
                return parse_form(body.decode())
        except (ValueError, RecursionError):
            pass
    boundary = _BOUNDARY.search(headers.get("content-type", ""))  # random, so it would make equal requests differ
    return _cut(body if boundary is None else body.replace(boundary[1].encode(), b""), len(body))


def bounded(body: Any) -> Any:
    """Return a redacted request body, or a `Cut` if it is too large to record."""
    payload = encode_payload(body)
    return body if len(payload) <= RECORDED_BYTES_MAX else _cut(payload, len(payload))


def parse_response_body(headers: Mapping[str, str], body: bytes | None) -> Any:
    """Return a JSON body as data, a few plain words as text, an empty body as None, and any other as a `Cut`."""
    if body is None:
        return None if headers.get("content-length") == "0" else _unread(headers)
    if not body.strip():
        return None
    try:
        return json.loads(body) if len(body) <= PARSED_BYTES_MAX else _cut(body, len(body))
    except (ValueError, RecursionError):
        return body.decode() if _PLAIN_WORDS.fullmatch(body[:1024]) and len(body) <= 1024 else _cut(body, len(body))


def _cut(content: bytes, size: int) -> Cut:
    return Cut(size, hashlib.sha256(content).hexdigest())  # without its start, which has not been redacted


def _unread(headers: Mapping[str, str]) -> Cut:
    return Cut(_content_length(headers) or 0, "")


def _content_length(headers: Mapping[str, str]) -> int | None:
    length = headers.get("content-length", "")
    return int(length) if re.fullmatch(r"[0-9]{1,18}", length) else None


def parse_form(text: str) -> dict[str, Any]:
    """Parse a form or query. `a[b]=1` nests, and `a[0]=1`, `a[]=1` and repeated names give lists. Values stay text."""
    form: dict[str, Any] = {}
    for name, value in parse_qsl(text, keep_blank_values=True, errors="backslashreplace"):
        found = _BRACKETED.fullmatch(name)
        if found is None or not _insert(form, [found[1], *found[2][1:-1].split("][")], value):
            _insert(form, [name], value)
    return {name: _with_lists(value) for name, value in form.items()}


def _insert(form: dict[str, Any], path: list[str], value: str) -> bool:
    """Put a value at a path, or return False if another value is in the way."""
    parent: Any = form
    for name in path[:-1]:
        parent = parent.setdefault(name or str(len(parent)), {})
        if not isinstance(parent, dict):
            return False
    name = path[-1] or str(len(parent))
    if name not in parent:
        parent[name] = value
    elif isinstance(parent[name], list):
        parent[name].append(value)
    else:
        parent[name] = [parent[name], value]
    return True


def _with_lists(value: Any) -> Any:
    if not isinstance(value, dict):
        return value
    indexes = [str(number) for number in range(len(value))]
    if value.keys() == set(indexes):
        return [_with_lists(value[index]) for index in indexes]
    return {name: _with_lists(each) for name, each in value.items()}


def with_form_field(headers: Mapping[str, str], body: bytes | None, name: str, value: str) -> bytes | None:
    """Return a form or an empty body with this field set, or None if the body cannot take it.

    An earlier value is replaced. A caller that copies an object's fields also copies the key of the call that made it.
    """
    if body is None or media_type(headers) not in (FORM, "") or (body and not media_type(headers)):
        return None
    named = [(unquote_plus(pair.partition(b"=")[0].decode(errors="replace")), pair) for pair in body.split(b"&")]
    kept = [(each, pair) for each, pair in named if pair and each != name]
    if any(each == name.partition("[")[0] for each, _ in kept):  # `metadata=` clears all of `metadata[...]`
        return None
    return b"&".join([*(pair for _, pair in kept), f"{quote(name, safe='')}={quote(value, safe='')}".encode()])
