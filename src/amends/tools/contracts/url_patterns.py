"""URL patterns, such as `https://api.github.com/repos/{owner}/{repo}/issues`, and how two of them relate."""

from __future__ import annotations

import re
from collections.abc import Sequence
from dataclasses import replace

from amends.schemas._record import Record
from amends.tools.errors import ContractError

_URL = re.compile(r"(https?)://([a-z0-9._-]+|\[[0-9a-f:.]+\])(?::(\d{1,5}))?(/[^?#\s]*)?", re.IGNORECASE)
_SEGMENT = re.compile(r"([^{}*]*)(?:\{([A-Za-z_]\w*)(\.\.\.)?\}([^{}*]*))?")
_ESCAPES = re.compile(r"(?:%[0-9A-Fa-f]{2})+")
_DEFAULT_PORTS = {"http": 80, "https": 443}


def normalize_host(scheme: str, host: str, port: int | None) -> str:
    """Return a host in lowercase, with its port unless that is the scheme's default."""
    host = host.lower().strip("[]").rstrip(".")
    host = f"[{host}]" if ":" in host else host
    return host if port in (None, _DEFAULT_PORTS.get(scheme.lower())) else f"{host}:{port}"


def split_path(path: str) -> tuple[str, ...]:
    """Return the decoded segments of a path, with dot segments resolved and empty ones dropped."""
    segments: list[str] = []
    for segment in map(_decode, path.split("/")):
        if segment == "..":
            del segments[-1:]
        elif segment not in ("", "."):
            segments.append(segment)
    return tuple(segments)


def _decode(text: str) -> str:
    return _ESCAPES.sub(lambda found: bytes.fromhex(found[0].replace("%", "")).decode(errors="backslashreplace"), text)


class _Segment(Record):
    """Literal text (`prefix` alone), or a parameter with the text around it."""

    prefix: str
    name: str = ""
    suffix: str = ""

    def match(self, text: str) -> str | None:
        if not self.name:
            return "" if text == self.prefix else None
        value = text[len(self.prefix) : len(text) - len(self.suffix)]
        return value if value and text == self.prefix + value + self.suffix else None

    def covers(self, other: _Segment) -> bool:
        if not other.name:
            return self.match(other.prefix) is not None
        return bool(self.name) and other.prefix.startswith(self.prefix) and other.suffix.endswith(self.suffix)

    def overlaps(self, other: _Segment) -> bool:
        if not self.name or not other.name:
            return self.covers(other) or other.covers(self)
        starts = self.prefix.startswith(other.prefix) or other.prefix.startswith(self.prefix)
        return starts and (self.suffix.endswith(other.suffix) or other.suffix.endswith(self.suffix))


class UrlPattern(Record):
    """A host and a path with parameters. The scheme is not compared.

    Attributes:
        rest: The name of a last parameter that takes one or more segments, if there is one.
        base_length: How many leading segments are the path prefix of a private deployment.
    """

    text: str
    host: str
    segments: tuple[_Segment, ...]
    rest: str = ""
    base_length: int = 0

    @property
    def names(self) -> list[str]:
        """The names of the parameters."""
        return [name for name in (*(each.name for each in self.segments), self.rest) if name]

    def match(self, path: Sequence[str]) -> dict[str, str] | None:
        """Return the parameters' values, or None if the segments of `path` do not match."""
        if not self._takes(len(path)):
            return None
        values = {self.rest: "/".join(path[len(self.segments) :])} if self.rest else {}
        for segment, text in zip(self.segments, path, strict=False):
            if (value := segment.match(text)) is None:
                return None
            if segment.name:
                values[segment.name] = value
        return values

    def covers(self, other: UrlPattern) -> bool:
        """Return whether this pattern matches every URL that `other` matches."""
        if self.host != other.host or not self._takes(other._shortest) or (other.rest and not self.rest):
            return False
        return all(own.covers(theirs) for own, theirs in zip(self.segments, other._padded(), strict=False))

    def overlaps(self, other: UrlPattern) -> bool:
        """Return whether some URL matches both patterns."""
        if self.host != other.host or not (self._takes(other._shortest) or other._takes(self._shortest)):
            return False
        return all(own.overlaps(theirs) for own, theirs in zip(self.segments, other.segments, strict=False))

    def at(self, base: UrlPattern) -> UrlPattern:
        """Return this pattern on the host of `base`, below its path."""
        segments = (*base.segments, *self.segments)
        return replace(self, host=base.host, segments=segments, base_length=len(base.segments))

    @property
    def _shortest(self) -> int:
        return len(self._padded())

    def _padded(self) -> tuple[_Segment, ...]:
        return (*self.segments, _Segment("", self.rest)) if self.rest else self.segments

    def _takes(self, length: int) -> bool:
        return length > len(self.segments) if self.rest else length == len(self.segments)


def parse_url_pattern(where: str, text: object) -> UrlPattern:
    """Parse a pattern. Raises ContractError, which does not quote a URL that may hold credentials."""
    found = _URL.fullmatch(text) if isinstance(text, str) else None
    if found is None or int(found[3] or 0) > 65_535:
        raise ContractError(
            f'{where} must be a URL such as "https://api.example.com/orders/{{id}}": http or https, a literal host and '
            "a path, without user, password or query."
        )
    parts = [part for part in (found[4] or "").split("/") if part]
    segments = list[_Segment]()
    rest = ""
    for at, part in enumerate(parts, 1):
        parsed = _SEGMENT.fullmatch(part)
        if (
            parsed is None
            or _decode(part) in (".", "..")
            or (parsed[3] and (at < len(parts) or parsed[1] or parsed[4]))
        ):
            raise ContractError(
                f"{where}: the path segment {part!r} is not valid. A segment can have one parameter, such as {{id}}, "
                "and the last one can be {name...}, which takes the rest of the path."
            )
        if parsed[3]:
            rest = parsed[2]
        else:
            segments.append(_Segment(_decode(parsed[1]), parsed[2] or "", _decode(parsed[4] or "")))
    host = normalize_host(found[1], found[2], int(found[3]) if found[3] else None)
    pattern = UrlPattern(found[0], host, tuple(segments), rest)
    if len(set(pattern.names)) < len(pattern.names):
        raise ContractError(f"{where}: {found[0]!r} uses one parameter name twice.")
    return pattern
