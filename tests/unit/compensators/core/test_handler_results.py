"""Anything that a handler returns or raises becomes a record that can be written."""

from __future__ import annotations

from typing import Any, cast

import pytest

from amends.compensators.core.effects import (
    Inconclusive,
    IsStillThere,
    IsUndone,
    ProbeAnswer,
    Refused,
    Succeeded,
    Uncertain,
)
from amends.compensators.core.handler_results import (
    Answer,
    exception_to_failure,
    not_begun,
    not_deployed,
    probe_answer,
    uncertain,
    undo_answer,
    verify_answer,
)
from amends.schemas.facts import Failure, Party, Resolution
from amends.schemas.serialization.codec import decode, encode
from amends.tools import Absent, AlreadyUndone, NothingToUndo, NotUndone, Present, StillThere, Undone, Unknown


class Rude:
    def __str__(self) -> str:
        raise KeyboardInterrupt


ODD_WORDS: list[Any] = ["x" * 1_000_000, "\ud800", 7, b"bytes", Rude(), None, "✓"]


def _words_in(answer: Answer) -> str:
    return str(getattr(answer, "evidence", "")) + str(getattr(answer, "error", ""))


@pytest.mark.parametrize("words", ODD_WORDS, ids=lambda words: type(words).__name__)
def test_evidence_of_any_kind_and_length_can_be_written(words: Any) -> None:
    message = cast("str", words)
    answers: list[Answer] = [
        *(
            undo_answer(kind(message))
            for kind in (Undone, AlreadyUndone, NothingToUndo, StillThere, Unknown, NotUndone)
        ),
        *(verify_answer(kind(message)) for kind in (Undone, StillThere, Unknown)),
        *(probe_answer(kind(evidence=message)) for kind in (Present, Absent, Unknown)),
    ]
    for answer in answers:
        text = _words_in(answer)
        assert len(text) < 2_000
        event = Resolution("w", probe_answer(None).decision, Party.COMPENSATOR, "c", evidence=text)
        assert decode(encode(event)) == event


def test_ids_of_any_kind_and_number_are_bounded() -> None:
    ids = cast("dict[str, str]", {str(number): number for number in range(1_000)} | {"0": "y" * 10_000})
    answer = probe_answer(Present(external_resource_ids=ids))
    assert answer.external_resource_ids == {str(number): str(number) for number in range(1, 100)}


def test_an_exception_without_a_message_is_reported_by_its_name() -> None:
    class WordlessError(Exception):
        def __str__(self) -> str:
            raise SystemExit

    assert exception_to_failure(WordlessError()).type.endswith("WordlessError")


@pytest.mark.parametrize("role", ["undo", "forward", "verify", "probe"])
def test_an_unstarted_or_interrupted_invocation_gets_the_result_type_of_its_role(role: str) -> None:
    failure = Failure("t", "m")
    kinds: dict[str, tuple[type, ...]] = {"verify": (Inconclusive,), "probe": (ProbeAnswer,)}
    assert isinstance(uncertain(role, failure), kinds.get(role, (Uncertain,)))
    for answer in (not_begun(role, "r"), not_deployed(role, failure)):
        assert not isinstance(answer, Succeeded | Uncertain | Refused | IsUndone | IsStillThere)
