"""The benchmark's jobs: how many steps a workflow has, and which workflows fail."""

from __future__ import annotations

from dataclasses import dataclass


@dataclass(frozen=True, slots=True)
class Job:
    """Workflows of `steps` calls. One in `fails_every` fails at its last step, and its other steps are undone."""

    name: str
    steps: int
    fails_every: int
    description: str

    @property
    def calls(self) -> float:
        """The mean number of effects and undos of a workflow."""
        return sum(self.expected(self.fails_every)) / self.fails_every

    def fails(self, number: int) -> bool:
        # The middle of each cycle fails, so that a short run has neither too many nor too few failures on average.
        return number % self.fails_every == self.fails_every // 2

    def expected(self, workflows: int) -> tuple[int, int]:
        """Return the numbers of effects and of undos that the workflows numbered 0 to `workflows - 1` cause."""
        failed = sum(self.fails(number) for number in range(workflows))
        return workflows * self.steps - failed, failed * (self.steps - 1)


S = Job("S", 4, 1, "four steps, every workflow is rolled back")
H = Job("H", 10, 50, "ten steps, 2% of workflows are rolled back")
JOBS = {job.name: job for job in (S, H)}
