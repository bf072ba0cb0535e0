"""One size limit applies to a call's result, whichever component records it, so that the record fits in the ledger."""

from __future__ import annotations

from collections.abc import Callable, Mapping

import pytest

from amends.compensators.core.effects import Succeeded
from amends.compensators.core.handler_results import call_answer, probe_answer
from amends.producers.callbacks.events import build_callback_event
from amends.producers.model.outcome import Limits
from amends.producers.settings import RECORD_BYTES_MAX, ProducerSettings
from amends.schemas.facts import Decision, Party, Resolution
from amends.schemas.payload.codec import RESULT_BYTES_MAX, encode_payload, is_cut
from amends.schemas.serialization.codec import encode
from amends.tools import Present
from amends.tools.signing.callback_tokens import CallbackToken

EVENT_BYTES_MAX = RECORD_BYTES_MAX - 20_000
"""What leaves room for the undo's arguments, a trace and headers."""


def probed(output: object, ids: Mapping[str, str]) -> Resolution:
    answer = probe_answer(Present(output, ids, "e" * 1_000))
    return Resolution(
        "w",
        Decision.PRESENT,
        Party.COMPENSATOR,
        "c",
        output_payload=answer.output_payload,
        external_resource_ids=answer.external_resource_ids,
        evidence=answer.evidence,
    )


def called_back(output: object, ids: Mapping[str, str]) -> Resolution:
    token = CallbackToken("w", 0, "t", "p1", started_offset=1)
    event = build_callback_event(token, Present(output, ids, "e" * 1_000), None, "callback")
    assert isinstance(event, Resolution)
    return event


FINDERS = [probed, called_back]


def test_one_size_limit_applies_to_a_result_from_any_source() -> None:
    largest = "x" * (900 * 1024 - 2)  # and its quotes
    assert Limits().output_bytes_max == ProducerSettings().output_bytes_max == RESULT_BYTES_MAX == 900 * 1024
    sent = call_answer(largest)
    assert isinstance(sent, Succeeded)
    for found in (sent.output_payload, *(find(largest, {}).output_payload for find in FINDERS)):
        assert found == encode_payload(largest)


def test_an_id_that_grows_too_long_by_escaping_is_omitted_and_not_truncated() -> None:
    assert called_back(None, {"odd": "\ud800" * 200, "plain": "7"}).external_resource_ids == {"plain": "7"}


@pytest.mark.parametrize(("find", "longest"), [(probed, 500), (called_back, 1_000)])
def test_a_result_leaves_room_for_the_ids_beside_it(
    find: Callable[[object, Mapping[str, str]], Resolution], longest: int
) -> None:
    """An event that is too large is written for ever, or its webhook sent for ever."""
    ids = {f"{number:03}" + "\U0001f600" * 1_000: "\U0001f600" * longest for number in range(100)}
    event = find("x" * (900 * 1024 - 2), ids)
    assert list(event.external_resource_ids.values()) == list(ids.values())
    assert event.output_payload is not None
    assert is_cut(event.output_payload)
    assert len(encode(event)) <= EVENT_BYTES_MAX
