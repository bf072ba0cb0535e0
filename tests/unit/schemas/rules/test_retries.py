"""The one formula for exponential backoff."""

import pytest

from amends.schemas.rules.retries import doubled_ms


@pytest.mark.parametrize(
    ("first_ms", "doublings", "cap_ms", "wait_ms"),
    [
        (1_000, 0, 60_000, 1_000),
        (1_000, 5, 60_000, 32_000),
        (1_000, 6, 60_000, 60_000),
        (1_000, -1, 60_000, 500),
        (0, 9, 60_000, 0),
        (1, 10**9, 2**62, 2**30),
    ],
)
def test_the_delay_doubles_up_to_its_cap(first_ms, doublings, cap_ms, wait_ms):
    found = doubled_ms(first_ms, doublings, cap_ms)
    assert (found, type(found)) == (wait_ms, int)
