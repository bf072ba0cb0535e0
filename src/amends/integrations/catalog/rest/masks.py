"""Recognise a value that a service shows in place of the one that it stores, such as `****3333`. No I/O.

An undo that wrote such a value back would destroy the stored one. A mask is known by its look, or because it has lost
the text that a call sent.
"""

from __future__ import annotations

import re
from collections.abc import Iterator
from typing import Any

_MASK = re.compile(
    r"(?!\*{3}[^\W\d][^*]*\*{3})"  # ***Markdown*** is no mask
    r"\S{0,40}[*•●]{3}[*•● -]{0,200}\S{0,40}"  # ****3333, fi********ue, **** **** 4242
    r"|x{4}[x -]{0,200}\w{0,4}|[\w-]{1,20}(\.{3}|…)\w{4}"  # xxxx-3333, sk-...abcd
    r"|[^\w\s]{1,3}(redacted|masked|hidden|filtered|encrypted)[^\w\s]{1,3}",
    re.IGNORECASE,
)
_RUN_LENGTH = 8
"""How many consecutive letters or digits of a text survive any tidying, as of its case, markup or country code."""
_DATE = re.compile(r"\d{4}-\d\d-\d\d")  # another time zone can change every part of it


def find_masks(value: Any) -> set[str]:
    """Return the texts in a value that look like masks."""
    return set(filter(_MASK.fullmatch, _list_texts(value)))


def conceals(shown: Any, sent: Any, old: Any) -> bool:
    """Return whether a value shows no recognisable part of one of the longer texts that were sent.

    If the value has changed, only a text with digits counts, as an account number or a key has. Mere words may have
    been translated, or looked up as an alias.
    """
    visible = _letters("".join(_list_texts(shown)))
    for text in _list_texts(sent):
        if shown != old and not re.search(r"\d", text):
            continue
        letters = _letters(text)
        starts = range(len(letters) - _RUN_LENGTH + 1)
        is_shown = any(letters[start : start + _RUN_LENGTH] in visible for start in starts)
        if visible and starts and not is_shown and not _DATE.match(text):
            return True
    return False


def _list_texts(value: Any) -> Iterator[str]:
    if isinstance(value, dict | list):
        for part in value.values() if isinstance(value, dict) else value:
            yield from _list_texts(part)
    elif isinstance(value, str):
        yield value


def _letters(text: str) -> str:
    return re.sub(r"[\W_]", "", text.casefold())
