"""Recognise a mistyped topic prefix from the topics that the brokers have. No I/O."""

from __future__ import annotations

from collections.abc import Collection
from difflib import get_close_matches

from amends.schemas.topics import Topics

PREFIXES_NAMED_MAX = 5


def explain_unknown_prefix(topics: Topics, existing: Collection[str], unless_similar: str = "") -> str:
    """Return the prefixes that are in use, if there are any and no topic has the configured one. Otherwise "".

    Args:
        unless_similar: Text to append if no prefix resembles the configured one, as in a new installation.
    """
    if any(name in existing for name in (topics.ledger, topics.workflows, topics.incidents)):
        return ""
    candidates = (name.removesuffix(".ledger") for name in existing if name.endswith(".ledger"))
    prefixes = [prefix for prefix in candidates if Topics(prefix).workflows in existing]
    if not prefixes:
        return ""
    nearest = get_close_matches(topics.prefix, prefixes, PREFIXES_NAMED_MAX, cutoff=0)
    others = f" and {len(prefixes) - len(nearest)} more" if len(prefixes) > len(nearest) else ""
    advice = "" if get_close_matches(topics.prefix, nearest, cutoff=0.75) else unless_similar
    return (
        f"no topics have the prefix {topics.prefix!r}, but amends topics exist under "
        f"{', '.join(map(repr, nearest))}{others}: check AMENDS_KAFKA__TOPIC_PREFIX{advice}"
    )
