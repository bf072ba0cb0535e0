"""Parse a list of brokers, so that one that the client would skip is corrected or rejected at once."""

from __future__ import annotations

import re

from amends.schemas.inputs.settings_file import split_list

PROTOCOLS = ("plaintext", "ssl", "sasl_plaintext", "sasl_ssl")
_NEUTRAL_SCHEMES = ("", "kafka", "tcp")
_SERVER = re.compile(r"(?:([\w+]+)://)?((?:[\w.-]+|\[[\w:.%]+\]|[0-9A-Fa-f:.]+):([0-9]{1,5}))/?")


def normalise_brokers(given: str | list[object] | tuple[object, ...]) -> str:
    """Return the brokers as the client takes them. Commas, semicolons or whitespace may separate them.

    Raises:
        ValueError: An entry is not HOST:PORT, or has a scheme that is not Kafka's.
    """
    text = ",".join(split_list(given) if isinstance(given, str) else map(str, given))
    if "@" in text:
        raise ValueError(
            "must be HOST:PORT, without credentials: set AMENDS_KAFKA__SASL_USERNAME and AMENDS_KAFKA__SASL_PASSWORD"
        )
    servers = [_server(entry) for entry in re.findall(r"[^,;\s]+", text) or [""]]
    is_plain = isinstance(given, str) and servers == [entry.strip(" ") for entry in given.split(",")]
    return str(given) if is_plain else ",".join(servers)


def protocols_named(servers: str) -> set[str]:
    """Return the security protocols that normalised brokers name, as in `SSL://HOST:PORT`."""
    return {entry.partition("://")[0].strip().lower() for entry in servers.split(",") if "://" in entry}


def _server(entry: str) -> str:
    found = _SERVER.fullmatch(entry)
    if found is None or not 0 < int(found[3]) < 65_536:
        raise ValueError(f"{entry!r} must be HOST:PORT, with a port from 1 to 65535")
    scheme = (found[1] or "").lower()
    if scheme in PROTOCOLS:
        return entry.removesuffix("/")
    if scheme not in _NEUTRAL_SCHEMES:
        raise ValueError(
            f"{entry!r} must be HOST:PORT: remove {found[1]}://, and for TLS set AMENDS_KAFKA__SECURITY_PROTOCOL"
        )
    return found[2]
