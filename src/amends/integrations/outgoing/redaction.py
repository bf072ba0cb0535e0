"""Removes credentials and card data from requests and responses, by the names of fields and the form of values.

Credentials in headers, cookies and URLs are not recorded, even in the workflow's errors. Nor are fields with names such
as `token`, `password`, `client_secret` or `cvc`, at any depth, or values that look like card numbers or well-known API
keys. A request's `redact` names further secret fields. Its `keep` names fields that only look secret, which an undo
could otherwise not read.

A secret is replaced by a placeholder without a digest. A card number is short enough to be found from its digest, and a
token that changes between two runs must not make their requests differ.
"""

from __future__ import annotations

import base64
import binascii
import re
from collections.abc import Collection, Iterable, Iterator, Mapping
from typing import Any
from urllib.parse import SplitResult, parse_qsl, unquote

from amends.schemas.payload.codec import Cut, SecretDigest
from amends.tools.arguments.credentials import CREDENTIAL_NAME, normalize_name

HIDDEN = SecretDigest("")

_DEPTH_MAX = 40
_CREDENTIAL_LENGTH_MIN = 8  # a shorter one could be part of any value

_SECRET_NAME = re.compile(  # In a tool's own arguments, these further names are too often ordinary data.
    rf"{CREDENTIAL_NAME.pattern}|(?:^|_)(?:\w*token|pwd|authorization|auth|cookie|signature|sig|otp|pin|credentials?"
    r"|security_code|assertion|code_verifier|account_?(?:number|num|no)|pan|(?:app|application|subscription|auth)_?key"
    r"|(?:password|secret|token)_(?:value|string))$"
)
_SECRETS_NAME = re.compile(r"(?:^|_)(?:tokens|secrets|passwords|cookies|(?:api|access|secret|private)_?keys)$")
_SECRET_VALUE = re.compile(
    r"\b(?:[sr]k_(?:live|test)_|whsec_|xox[a-z]-|xapp-|gh[pousr]_|github_pat_)[\w-]{8}|[A-Za-z0-9]_secret_[A-Za-z0-9]{8}"
    r"|\beyJ[\w-]{8,2000}\.eyJ|\bBearer [\w.~+/=-]{16}|PRIVATE KEY-----|://[^/\s:@]{0,200}:[^/\s@]{1,200}@"
)
_EMBEDDED_NAME = re.compile(  # a URL, a form, a connection string or JSON inside a string
    r'(?:^|[?&;])([\w-]{1,50})=[^&\s]|"([\w-]{1,50})": ?"[^"]'
)
_DIGITS = re.compile(r"(?<![\w.-])[2-6](?:[ -]?[0-9]){12,18}(?![\w-]|\.[0-9])")
_CARD = re.compile(r"(?:4|5[1-5]|2[2-7]|35|6)[0-9]*(?<=^.{16})|3[47][0-9]{13}|3[068][0-9]{12}")
_CARD_HOLDERS = ("card", "source", "credit_card")


def is_secret_name(name: str) -> bool:
    """Return whether a field or header of this name usually holds a credential or card data."""
    return _SECRET_NAME.search(normalize_name(name[-100:])) is not None


class Redactor:
    """Redacts the values of one call, and collects what it has removed in `found`.

    Args:
        names: Further names of secret fields.
        keep: Names of fields that are not secret, whatever they look like.
        credentials: The request's credentials, which a response may repeat under any name.
    """

    def __init__(self, names: Collection[str] = (), keep: Collection[str] = (), credentials: Collection[str] = ()):
        self._names = set(map(normalize_name, names))
        self._keep = set(map(normalize_name, keep))
        self._credentials: set[str] = set()
        self.found: list[Any] = []
        self.add_credentials(credentials)

    def add_credentials(self, credentials: Iterable[str]) -> None:
        """Also hide every value that contains one of these."""
        self._credentials.update(each for each in credentials if len(each) >= _CREDENTIAL_LENGTH_MIN)

    def redact(self, value: Any, name: str = "", depth: int = 0) -> Any:
        """Return a copy of `value` with a placeholder for each secret. `name` is that of its field."""
        if depth > _DEPTH_MAX:
            return Cut(0, "")
        if isinstance(value, Mapping):
            return {key: self._field(name, _field_name(value, key), each, depth + 1) for key, each in value.items()}
        if isinstance(value, list | tuple):
            return [self.redact(each, name, depth + 1) for each in value]
        return self._hide(value) if isinstance(value, str) and self._looks_secret(value, name) else value

    def redact_query(self, query: Mapping[str, Any]) -> dict[str, Any]:
        """Return a query with a placeholder for each parameter that is a credential."""
        secret = [name for name in query if is_query_credential(name) and normalize_name(name) not in self._keep]
        return {**query, **{name: self._hide(query[name]) for name in secret}}

    def _field(self, parent: str, name: str, value: Any, depth: int) -> Any:
        normalized = normalize_name(name[-100:])
        if value is None or value == "" or isinstance(value, bool | SecretDigest):
            return value
        if normalized in self._keep and isinstance(value, str | int | float):
            return value
        is_card = normalized == "number" and (parent in _CARD_HOLDERS or _has_card_number(str(value)))
        is_collection = isinstance(value, Mapping | list) and _SECRETS_NAME.search(normalized)  # not `max_tokens: 5`
        is_secret = is_card or is_collection or is_secret_name(name)
        if normalized in self._names or (normalized not in self._keep and is_secret):
            return self._hide(value)
        return self.redact(value, normalized, depth)

    def _looks_secret(self, text: str, name: str) -> bool:
        if len(text) < _CREDENTIAL_LENGTH_MIN:
            return False
        if _SECRET_VALUE.search(text) or any(each in text for each in self._credentials):
            return True
        if any(is_secret_name(found[1] or found[2]) for found in _EMBEDDED_NAME.finditer(text)):
            return True
        # One in ten numeric ids passes for a card number, and an undo needs its ids.
        return name.rpartition("_")[2] not in ("id", "ids") and _has_card_number(text)

    def _hide(self, value: Any) -> SecretDigest:
        self.found.append(value)
        return HIDDEN


def redact(value: Any, extra_names: Collection[str] = ()) -> Any:
    """Return a copy of `value` with a placeholder for each secret."""
    return Redactor(extra_names).redact(value)


def _field_name(fields: Mapping[Any, Any], key: object) -> str:
    """Return a field's name. In a pair such as `{"name": "DB_PASSWORD", "value": ...}`, the value takes that name."""
    if key not in ("value", "Value"):
        return str(key)
    labels = (fields.get(each) for each in ("name", "Name", "key", "Key"))
    return next((each for each in labels if isinstance(each, str) and is_secret_name(each)), str(key))


def _has_card_number(text: str) -> bool:
    numbers = (re.sub(r"[ -]", "", found[0]) for found in _DIGITS.finditer(text))
    return any(_CARD.fullmatch(number) and _passes_luhn(number) for number in numbers)


def _passes_luhn(number: str) -> bool:
    return sum(sum(divmod(int(digit) * (1 + at % 2), 10)) for at, digit in enumerate(reversed(number))) % 10 == 0


def is_query_credential(name: str) -> bool:
    """Return whether a query parameter is a credential. In a query, `key` usually is one."""
    return name.lower() == "key" or is_secret_name(name)


def find_credentials(
    url: SplitResult, headers: Mapping[str, str], names: Collection[str], keep: Collection[str] = ()
) -> Iterator[str]:
    """Yield the credentials in a request's URL and headers. `names` are further names of secret query parameters."""
    if url.username or url.password:  # a user without a password is a token
        yield from (secret := url.password or url.username or "", unquote(secret))
    for pair in url.query.split("&"):
        for name, value in parse_qsl(pair):
            if name in names or (is_query_credential(name) and name not in keep):
                yield from (value, pair.partition("=")[2])
    for name, value in headers.items():
        if name == "cookie":  # a cookie may also hold an id that requests and responses repeat
            yield value
        elif is_secret_name(name):
            scheme, _, token = value.partition(" ")
            yield token or value
            if scheme.lower() == "basic":
                yield _basic_password(token)


def _basic_password(token: str) -> str:
    try:
        user, _, password = base64.b64decode(token).decode(errors="replace").partition(":")
    except (binascii.Error, ValueError):
        return ""
    return password or user
