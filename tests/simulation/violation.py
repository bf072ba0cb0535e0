"""What the oracle and the replaying checker report."""

from __future__ import annotations

from dataclasses import dataclass

STATE_MACHINE_RAISED = 0
NO_PROGRESS = -2


@dataclass(frozen=True, slots=True)
class Violation:
    """A violated guarantee, or `NO_PROGRESS`. `STATE_MACHINE_RAISED` is reported whatever else was violated."""

    guarantee: int
    message: str
    is_from_oracle: bool = False

    def __str__(self) -> str:
        subject = "progress" if self.guarantee == NO_PROGRESS else f"guarantee {self.guarantee}"
        return f"{subject} ({'oracle' if self.is_from_oracle else 'replay'}): {self.message}"
