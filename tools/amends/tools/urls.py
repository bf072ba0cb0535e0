"""How a URL spells a value. Not by `urllib`, which what is pure may not import."""

from __future__ import annotations

import re

_RESERVED = re.compile(rb"[^A-Za-z0-9._~-]")  # RFC 3986, 2.3


def percent_encoded(data: bytes) -> str:
    """Return `data` with all but the unreserved characters escaped, the slash too."""
    return _RESERVED.sub(lambda found: b"%%%02X" % ord(found[0]), data).decode()
