"""The memory check distinguishes processes that grow from those that do not."""

from __future__ import annotations

from collections.abc import Callable

import pytest
from tests.chaos.memory import SAMPLE_EVERY_S, WARM_AFTER_S, Memory, growth_max

RUN_S = 600.0


def held(mb: Callable[[float], float], *, since_s: float = 0, until_s: float = RUN_S) -> Memory:
    """Return the samples of a component whose memory over time is given by `mb`."""
    memory = Memory()
    for number in range(int((until_s - since_s) / SAMPLE_EVERY_S)):
        at_s = since_s + number * SAMPLE_EVERY_S
        memory.take("part", at_s, mb(at_s))
    return memory


def test_steady_memory_growth_is_detected() -> None:
    assert held(lambda at_s: 80 + at_s / 10).growth(RUN_S)["part"] == pytest.approx(6)


def test_growth_during_warm_up_does_not_count() -> None:
    assert held(lambda at_s: min(at_s, RUN_S / 2)).growth(RUN_S)["part"] == 0
    late = held(lambda at_s: min(at_s, 400 + WARM_AFTER_S), since_s=400)
    assert late.growth(RUN_S)["part"] == 0


def test_a_single_jump_and_released_memory_are_not_growth() -> None:
    assert held(lambda at_s: 90 if at_s > 350 else 80).growth(RUN_S)["part"] == 0
    assert abs(held(lambda at_s: 80 + at_s % 60 / 10).growth(RUN_S)["part"]) < 1


def test_a_process_that_was_replaced_too_soon_is_not_evaluated() -> None:
    assert held(lambda at_s: at_s, since_s=450).growth(RUN_S) == {}
    assert held(lambda at_s: at_s, until_s=330).growth(RUN_S) == {}


def test_the_growth_limit_rises_with_the_number_of_workflows() -> None:
    assert growth_max(0, 300) < growth_max(1_000, 300) < growth_max(1_000, 150)


@pytest.mark.parametrize(
    ("name", "mb_a_minute", "disturbed", "fails"),
    [
        ("compensator-1", 5, True, False),
        ("compensator-1", 12, True, True),
        ("agents-1", 3, True, False),
        ("agents-1", 5, True, True),
        ("agents-1", 3, False, True),
        ("processor-1", 3, False, True),
    ],
)
def test_a_jump_within_two_minutes_is_tolerated_only_if_partitions_move(
    name: str, mb_a_minute: float, *, disturbed: bool, fails: bool
) -> None:
    samples = held(lambda at_s: at_s * mb_a_minute / 60, until_s=RUN_S / 2 + 120).samples["part"]
    assert Memory({name: samples}).unexplained(RUN_S, 2, disturbed=disturbed) == [name] * fails
