"""The error raised when a local server or process cannot be started."""

from __future__ import annotations


class ServerUnavailable(Exception):  # noqa: N818 - named after the condition, like the AmendsError subclasses
    """A server or process is not available on this machine. The message says what was tried and what to do."""
