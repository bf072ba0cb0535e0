"""Decide which call made the effect that a successful AWS response reports. AWS does not mark a replayed token."""

from __future__ import annotations

import asyncio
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
    found = _review(sender, response)
    # A ready-made capture sets a review if there is a token, and runs only before a step's first attempt.
    is_ready_made = tool.capture is not None and tool.capture.shape.function.__module__.startswith(f"{PACKAGE}.")
    is_repeated = lost_tries > 0 or (is_ready_made and sender.review is None)
    return Finding.UNCLEAR if found is Finding.OWN and sender.token and is_repeated else found


async def review_in_thread(sender: Sender | None, response: Mapping[str, Any]) -> None:
    """Run a review ahead of `review_success`, because with a token it makes blocking requests."""
    if sender is not None and sender.token and sender.review is not None:
        found = await asyncio.to_thread(_review, sender, response)
        sender.review = lambda _: found


def _review(sender: Sender, response: Mapping[str, Any]) -> Finding:
    try:
        return Finding.OWN if sender.review is None else sender.review(response)
    except Exception as error:
        logger.warning("amends could not tell whether %s made its effect: %s", sender.tool_name, type(error).__name__)
        return Finding.UNCLEAR


def read_time(response: Mapping[str, Any]) -> float | None:
    """Return the Unix time of a response by the service's clock, or None if it has none."""
    try:
        return parsedate_to_datetime(response["ResponseMetadata"]["HTTPHeaders"]["date"]).timestamp()
    except (LookupError, ValueError):
        return None
