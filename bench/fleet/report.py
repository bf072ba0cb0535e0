"""The table of a day, in Markdown."""

from __future__ import annotations

from collections import Counter
from collections.abc import Iterator, Mapping
from statistics import fmean, median

from bench.fleet.judge import Verdict

PER_JOBS = 10_000


def format_table(columns: Mapping[str, Verdict], jobs: int) -> str:
    verdicts = columns.values()
    rows = [
        *_break_down("Done", [each.done for each in verdicts]),
        ("**Sold out**", [each.sold_out for each in verdicts]),
        *_break_down("Possible, but never done", [each.never_done for each in verdicts]),
        *_break_down("Wrong books", [each.wrong for each in verdicts]),
        ("**Wrong, with no incident or dead letter**", [each.silently_wrong for each in verdicts]),
        ("**Miscounted stock**", [each.stock_error for each in verdicts]),
        *_break_down("Charged, refunded and charged again", [each.charged_again for each in verdicts]),
        ("**Need an operator**", [each.need_operator for each in verdicts]),
        *_break_down("Open incidents", [each.decisions for each in verdicts]),
    ]
    lines = [[f"Per {PER_JOBS:,} jobs", *columns]]
    lines.append(["---", *("---:" for _ in columns)])
    for title, counts in rows:
        lines.append([title, *(f"{round(count * PER_JOBS / jobs, 1):,g}" for count in counts)])
    lines.append(["**Seconds until done: median / mean / longest (sample)**", *("" for _ in columns)])
    for group in sorted({group for each in verdicts for group in each.durations_ms}):
        lines.append([group, *(_summarize(each.durations_ms.get(group, [])) for each in verdicts)])
    widths = [max(map(len, cells)) for cells in zip(*lines, strict=True)]
    return "\n".join(f"| {' | '.join(map(str.ljust, cells, widths))} |" for cells in lines)


def format_situation(title: str, verdicts: list[Verdict]) -> str:
    """Return a row that names what went wrong in each column, and in how many jobs."""
    cells = []
    for each in verdicts:
        others = {
            "never done": each.never_done.total(),
            "refunded and charged again": each.charged_again.total(),
            "miscounted stock": each.stock_error,
            "open incidents": each.decisions.total(),
        }
        cells.append("; ".join(f"{name}: {count}" for name, count in {**each.wrong, **others}.items() if count))
    return f"| {title} | {' | '.join(cell or 'right' for cell in cells)} |"


def _summarize(durations_ms: list[int]) -> str:
    if not durations_ms:
        return ""
    figures_ms = (median(durations_ms), fmean(durations_ms), max(durations_ms))
    return " / ".join(f"{each / 1_000:,.0f}" for each in figures_ms) + f" ({len(durations_ms):,})"


def _break_down(title: str, counters: list[Counter[str]]) -> Iterator[tuple[str, list[int]]]:
    yield f"**{title}**", [each.total() for each in counters]
    for kind in sorted({kind for each in counters for kind in each}):
        yield kind, [each[kind] for each in counters]
