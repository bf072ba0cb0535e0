"""The table of a day, in Markdown."""

from __future__ import annotations

from collections import Counter
from collections.abc import Iterator, Mapping

from bench.fleet.judge import Verdict

PER_JOBS = 10_000
TITLES = {"without": "Without amends", "tutorial": "Tutorial's contracts", "complete": "Complete contracts"}


def format_table(columns: Mapping[str, Verdict], jobs: int) -> str:
    verdicts = columns.values()
    rows = [
        ("**Done exactly once**", [each.done_once for each in verdicts]),
        ("**Done, with a wrong effect**", [each.done_wrongly for each in verdicts]),
        *_break_down("Never done", [each.never_done for each in verdicts]),
        *_break_down("Wrong effects without an incident", [each.untold for each in verdicts]),
        *_break_down("Decisions left to an operator", [each.decisions for each in verdicts]),
    ]
    lines = [[f"Per {PER_JOBS:,} jobs", *(TITLES[name] for name in columns)]]
    lines.append(["---", *("---:" for _ in columns)])
    for title, counts in rows:
        lines.append([title, *(f"{round(count * PER_JOBS / jobs, 1):,g}" for count in counts)])
    widths = [max(map(len, cells)) for cells in zip(*lines, strict=True)]
    return "\n".join(f"| {' | '.join(map(str.ljust, cells, widths))} |" for cells in lines)


def _break_down(title: str, counters: list[Counter[str]]) -> Iterator[tuple[str, list[int]]]:
    yield f"**{title}**", [each.total() for each in counters]
    for kind in sorted({kind for each in counters for kind in each}):
        yield kind, [each[kind] for each in counters]
