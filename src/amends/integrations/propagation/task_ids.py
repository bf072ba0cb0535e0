"""Stable ids for the tasks of Celery's chains, callbacks and chords, from the options of their messages. No I/O.

Celery's own task ids are random, so they change when a resumed caller sends its tasks again. A task that a worker sends
after another one, its *successor*, gets its predecessor's parent and an id derived from its predecessor's. The body of
a chord is sent by whichever task of the header ends last, so its id is derived from the chord's instead.
"""

from __future__ import annotations

from collections.abc import Mapping
from dataclasses import replace
from typing import Any

from amends.integrations.propagation.request_ids import RequestIds, digest_parts
from amends.integrations.propagation.tickets import Ticket
from amends.producers.extension.model import LedgerPosition


def find_chord(options: Mapping[str, Any]) -> tuple[str, str] | None:
    """Return the name and task id of the body of the chord whose header contains a task or the task's chain."""
    chain = options.get("chain")
    body = options.get("chord") or (chain[0].get("options", {}).get("chord") if chain else None)
    return (body["task"], str(body.get("options", {}).get("task_id", ""))) if body else None


def build_successor_ticket(
    ticket: Ticket, request: Mapping[str, Any], name: str, options: Mapping[str, Any], sent: RequestIds
) -> Ticket:
    """Return the ticket for a successor.

    Args:
        ticket: The predecessor's ticket.
        request: The predecessor's request.
        name: The successor's task name.
        options: The successor's options.
        sent: The successors that the predecessor has sent so far.
    """
    linked = [each["task"] for kind in ("callbacks", "errbacks") for each in request.get(kind) or ()]
    is_chord_body = bool(ticket.chord) and not request.get("chain") and name not in linked
    before = ticket.chord if is_chord_body else ticket.request_id
    request_id = sent.take(digest_parts(before, name), LedgerPosition(0, 0), (), 0).id
    if (chord := find_chord(options)) is None:
        return replace(ticket, request_id=request_id, chord="")
    is_same_chord = chord == find_chord(request)
    return replace(
        ticket, request_id=request_id, chord=ticket.chord if is_same_chord else digest_parts(before, "chord")
    )
