"""Decide which call made the effect that a successful AWS response reports. AWS does not mark a replayed token."""

from __future__ import annotations

import logging
from collections.abc import Mapping
from email.utils import parsedate_to_datetime
from typing import Any

from amends.integrations.outgoing.boto.locations import Finding, Sender
from amends.tools.contracts.ready_made import PACKAGE
from amends.tools.definition.tool import Tool

logger = logging.getLogger(__name__)


def review_success(sender: Sender | None, tool: Tool, response: Mapping[str, Any], lost_tries: int) -> Finding:
    """Return the finding of the capture's review. After a lost try, a token that the caller chose proves nothing."""
    if sender is None:
        return Finding.OWN
    try:
        found = Finding.OWN if sender.review is None else sender.review(response)
    except Exception as error:
        logger.warning("amends could not tell whether %s made its effect: %s", tool.name, type(error).__name__)
        return Finding.UNCLEAR
    # A ready-made capture sets a review if there is a token, and runs only before a step's first attempt.
    is_ready_made = tool.capture is not None and tool.capture.shape.function.__module__.startswith(f"{PACKAGE}.")
    is_repeated = lost_tries > 0 or (is_ready_made and sender.review is None)
    return Finding.UNCLEAR if found is Finding.OWN and sender.token and is_repeated else found


def read_time(response: Mapping[str, Any]) -> float | None:
    """Return the Unix time of a response by the service's clock, or None if it has none."""
    try:
        return parsedate_to_datetime(response["ResponseMetadata"]["HTTPHeaders"]["date"]).timestamp()
    except (LookupError, ValueError):
        return None
