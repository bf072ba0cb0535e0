"""Make text from agents and external services safe to display, and safe to paste as part of a shell command."""

from __future__ import annotations

import codecs
import shlex
import unicodedata
from collections.abc import Iterable
from itertools import groupby

_JOINERS = "\u200c\u200d"  # needed to spell Persian, Indic scripts and many emoji

REPLACE_SURROGATES = "amends.replace_surrogates"
"""The `errors` of `str.encode` that turn lone surrogates, such as half an emoji, into U+FFFD. UTF-8 has none."""
codecs.register_error(REPLACE_SURROGATES, lambda error: ("\ufffd".encode(), error.start + 1))


def valid_text(text: str) -> str:
    """Return text as the ledger stores it, with U+FFFD for each lone surrogate. Never apply it to an id or a value."""
    return text.encode("utf-8", REPLACE_SURROGATES).decode()


def is_displayable(character: str) -> bool:
    """Return false for control characters, line breaks, bidirectional controls and other invisible formatting."""
    return character.isprintable() or character in _JOINERS or unicodedata.category(character) == "Zs"


def escape_line(value: object) -> str:
    """Return `value` as one line in which every character that is not displayable is spelt out. Idempotent."""
    text = str(value)
    return text if text.isprintable() else "".join(c if is_displayable(c) else _spell(c) for c in text)


def escape_lines(value: object, indent: str = "") -> str:
    """Like `escape_line`, but keep the line breaks, and put `indent` after each."""
    return f"\n{indent}".join(map(escape_line, str(value).split("\n")))


def _spell(character: str) -> str:
    code = ord(character)
    if character == "\n":
        return "\\n"
    return f"\\x{code:02x}" if code <= 0xFF else f"\\u{code:04x}" if code <= 0xFFFF else f"\\U{code:08x}"


def shell_word(text: str) -> str:
    """Return printable text on one line that a POSIX shell reads as the single word `text`."""
    if text.isprintable():
        return shlex.quote(text)
    # Quotes are not enough, because the terminal acts on a pasted control character before the shell sees it.
    data = text.encode(errors="backslashreplace")
    octal = "".join(chr(byte) if bytes([byte]).isalnum() else f"\\{byte:03o}" for byte in data)
    # Command substitution works in more shells than $'...', but drops a final line break.
    return f"$'{octal}'" if text.endswith("\n") else f"\"$(printf '{octal}')\""


def shell_command(command: str, subject: str, *options: str) -> str:
    """Return the line that runs `command` on `subject`, an id that may contain anything and may look like an option."""
    words = (*options, "--", subject) if subject.startswith("-") else (subject, *options)
    return " ".join((command, *map(shell_word, words)))


def format_count(count: int, noun: str, plural: str = "") -> str:
    """Format a count with its noun, such as "1 incident" or "1,200 incidents"."""
    return f"{count:,} {noun if count == 1 else plural or noun + 's'}"


def format_ranges(numbers: Iterable[int]) -> str:
    """Return numbers in order with consecutive ones joined, as in "0-3, 7", or "(none)"."""
    runs = ([number for _, number in run] for _, run in groupby(enumerate(sorted(numbers)), lambda at: at[1] - at[0]))
    return ", ".join(f"{run[0]}-{run[-1]}" if len(run) > 1 else str(run[0]) for run in runs) or "(none)"
