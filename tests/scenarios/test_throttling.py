"""End to end in memory: rate limits and circuit breakers."""

from __future__ import annotations

import itertools
from collections import Counter
from collections.abc import Callable
from typing import Any

from tests.support.pipeline import MemoryPipeline

from amends.tools import (
    Accepted,
    NotUndone,
    Undone,
    compensable,
    current_step,
)


def fail_many(pipeline: MemoryPipeline, count: int, undo: Callable[[], object], **declared: Any) -> None:
    order = compensable("shop.order")(lambda: None)
    order.undo(arguments={}, **declared)(undo)
    pipeline.tools.add(order)
    for number in range(count):
        with pipeline.failing(id=f"w{number}"):
            order()


def test_commands_that_are_repeated_while_no_compensator_is_there_use_up_no_rate(pipeline: MemoryPipeline) -> None:
    undone: list[int] = []
    fail_many(pipeline, 4, lambda: undone.append(pipeline.now_ms), undos_per_minute=6)
    pipeline.work(200, compensator=False)
    pipeline.work(40)
    assert len(undone) == 4


def test_a_recovered_service_that_answers_by_callback_closes_its_breaker_and_keeps_its_rate(
    pipeline: MemoryPipeline,
) -> None:
    back_at_ms, taken = pipeline.now_ms + 60_000, Counter[int]()

    def cancel() -> object:
        if pipeline.now_ms < back_at_ms:
            return NotUndone("503")
        token = current_step().callback_token()
        pipeline.later(2, lambda: pipeline.call_back(token, Undone()))
        taken[pipeline.now_ms] += 1
        return Accepted()

    fail_many(pipeline, 12, cancel, undos_per_minute=60, attempts=20, breaker_failures=3)
    pipeline.work(59)
    assert pipeline.partition._admission.breaker("shop.order").is_open
    pipeline.work(200)
    assert list(taken.values()) == [1] * 12
    assert not pipeline.partition._admission.breaker("shop.order").is_open


def test_a_callback_for_an_undo_accepted_before_an_outage_closes_no_breaker(pipeline: MemoryPipeline) -> None:
    tokens: list[str] = []

    def cancel() -> object:
        tokens.append(current_step().callback_token())
        return Accepted() if len(tokens) == 1 else NotUndone("503")

    fail_many(pipeline, 6, cancel, undos_per_minute=60, attempts=20, breaker_failures=3)
    pipeline.work(60)
    pipeline.call_back(tokens[0], Undone())
    assert pipeline.partition._admission.breaker("shop.order").is_open


def test_failures_with_callbacks_of_success_between_them_open_no_breaker(pipeline: MemoryPipeline) -> None:
    calls = itertools.count()

    def cancel() -> object:
        if next(calls) % 4 == 0:
            return NotUndone("503")
        token = current_step().callback_token()
        pipeline.later(1, lambda: pipeline.call_back(token, Undone()))
        return Accepted()

    fail_many(pipeline, 12, cancel, undos_per_minute=20, breaker_failures=2)
    for _ in range(120):
        pipeline.work(1)
        assert not pipeline.partition._admission.breaker("shop.order").is_open
