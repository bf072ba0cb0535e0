"""Port allocation for local servers and components."""

from __future__ import annotations

from amends.local.supervision.child_process import free_port


def test_a_port_that_is_not_bound_yet_is_not_given_to_another() -> None:
    ports = [free_port() for _ in range(1_000)]  # drawn blindly, some forty of so many come twice

    assert len(set(ports)) == len(ports)
