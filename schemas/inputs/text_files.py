"""The reader of every file that users supply: settings, contracts, secrets, keys and tokens.

A file gives the same text whichever editor or shell saved it. The encoding is UTF-8, or UTF-16 or UTF-32 with a byte
order mark. No other encoding is guessed, because a wrong guess would change a password or a request without notice.
"""

from __future__ import annotations

import codecs
import os
import re
import unicodedata

SECRET_BYTES_MAX = 65_536

_ODD_SPACE = re.compile("[\u00a0\u2000-\u200b\u202f\u3000]")
_MARKS = (
    (codecs.BOM_UTF32_LE, "UTF-32"),  # begins with UTF-16's mark, so it comes first
    (codecs.BOM_UTF32_BE, "UTF-32"),
    (codecs.BOM_UTF16_LE, "UTF-16"),
    (codecs.BOM_UTF16_BE, "UTF-16"),
)


class UnreadableFileError(ValueError):
    """A file cannot be used. The message names the file and the cause, and never quotes the contents."""

    def __init__(self, path: str | os.PathLike[str], cause: str) -> None:
        super().__init__(f"the file {path} {cause}")
        self.cause = cause


def read_text(path: str | os.PathLike[str], bytes_max: int) -> str:
    """Return a file's text, without byte order marks and with line feeds as line ends. Raises UnreadableFileError."""
    return decode_text(read_bytes(path, bytes_max), path)


def read_bytes(path: str | os.PathLike[str], bytes_max: int) -> bytes:
    """Return a file's contents. Raises UnreadableFileError."""
    try:
        with open(os.path.expanduser(path), "rb") as file:
            data = file.read(bytes_max + 1)
    except OSError as error:
        raise UnreadableFileError(path, f"cannot be read: {error.strerror}") from None
    if len(data) > bytes_max:
        raise UnreadableFileError(path, f"is larger than {bytes_max} bytes")
    return data


def decode_text(data: bytes, path: str | os.PathLike[str], errors: str = "strict") -> str:
    """Return the text of a file's contents, as `read_text` does. `errors` is that of `bytes.decode`."""
    encoding = _encoding(data)
    try:
        text = data.decode(encoding, errors)
    except UnicodeDecodeError as error:
        line = data[: error.start].decode(encoding, "replace").count("\n") + 1
        raise UnreadableFileError(path, f"is not UTF-8 text (line {line}): save it with the encoding UTF-8") from None
    if "\0" in text:
        raise UnreadableFileError(path, "is not UTF-8 text (it may be UTF-16): save it with the encoding UTF-8")
    text = text.replace("\r\n", "\n").replace("\r", "\n")
    return text.lstrip("\ufeff").replace("\n\ufeff", "\n")  # concatenated files have a mark each


def read_secret(path: str | os.PathLike[str]) -> str:
    """Return the secret in a file, without the blank lines around it. Raises UnreadableFileError."""
    lines = read_text(path, SECRET_BYTES_MAX).split("\n")
    filled = [number for number, line in enumerate(lines) if line.strip()]
    if not filled:
        raise UnreadableFileError(path, "is empty")
    return "\n".join(lines[filled[0] : filled[-1] + 1])


def odd_space_hint(text: str) -> str:
    """Return a hint for a syntax error if `text` has a character that only looks like a space, as pasted text may."""
    found = _ODD_SPACE.search(text)
    if found is None:
        return ""
    line = text.count("\n", 0, found.start()) + 1
    return f"; line {line} has the character {unicodedata.name(found[0])}, which is not a plain space"


def check_pem_encoding(path: str) -> None:
    """Raise UnreadableFileError if a file that OpenSSL will open is in an encoding that OpenSSL takes for no PEM."""
    if not os.path.isfile(path) or not os.access(path, os.R_OK):
        return  # a directory of certificates, or an error that the client reports
    with open(path, "rb") as file:
        encoding = _encoding(file.read(4))
    if encoding != "UTF-8":
        raise UnreadableFileError(path, f"is {encoding} text, which TLS cannot use: save it with the encoding UTF-8")


def _encoding(data: bytes) -> str:
    return next((encoding for mark, encoding in _MARKS if data.startswith(mark)), "UTF-8")
