"""Asks a model behind an OpenAI-compatible endpoint for JSON. The advisor and `amends discover` both use it."""

from __future__ import annotations

import json
from collections.abc import Mapping
from dataclasses import dataclass, field

from amends.common.http_requests import NoResponseError, send_request


class ChatError(Exception):
    """The endpoint gave no answer. The message continues "The endpoint ...", and quotes nothing that it sent."""


class NoCompletionError(ChatError):
    """The endpoint answered with something other than a chat completion."""


@dataclass(frozen=True, slots=True)
class Endpoint:
    """A model and where to ask it. `url` is the base URL, with or without `/chat/completions`."""

    url: str
    model: str
    timeout_s: float
    key: str = field(default="", repr=False)

    @property
    def completions_url(self) -> str:
        """The URL that requests go to."""
        return f"{self.url.rstrip('/').removesuffix('/chat/completions')}/chat/completions"


def ask_for_json(endpoint: Endpoint, request: Mapping[str, object], bytes_max: int) -> object:
    """Send a request once, and return the JSON value in the model's answer, or None. Blocks. Raises ChatError."""
    headers = {"Content-Type": "application/json"}
    if endpoint.key:
        headers["Authorization"] = f"Bearer {endpoint.key}"
    body = json.dumps(request).encode()
    try:
        response = send_request(
            endpoint.completions_url, body, headers, timeout_s=endpoint.timeout_s, bytes_max=bytes_max
        )
    except NoResponseError as error:
        if isinstance(error.cause, TimeoutError):
            raise ChatError(f"did not answer within {endpoint.timeout_s:g} s") from None
        raise ChatError(f"did not answer ({error})") from None
    if response.status != 200:  # its body is not shown, because it may quote the key
        hint = "the key" if response.status in (401, 403) else "its URL and the model's name"
        raise ChatError(f"answered HTTP {response.status}; check {hint}")
    if response.is_cut:
        raise ChatError(f"sent more than {bytes_max} bytes")
    try:
        text = json.loads(response.body)["choices"][0]["message"]["content"]
    except (ValueError, LookupError, TypeError, RecursionError):
        raise NoCompletionError("did not answer with a chat completion; check its URL") from None
    return _find_json(text) if isinstance(text, str) else None


def _find_json(text: str) -> object:
    """Return the first object, or the list that it begins. Models put reasoning, fences and prose around their JSON."""
    text = text.rpartition("</think>")[2]
    before, brace, _ = text.partition("{")
    start = len(before) if brace and not before.rstrip().endswith("[") else before.rfind("[")
    if text.lstrip().startswith("["):
        start = text.index("[")
    try:
        return json.JSONDecoder().raw_decode(text, start)[0] if start >= 0 else None
    except (ValueError, RecursionError):
        return None
