"""What the compensators of a lane report about their undo credentials, and how their reports combine.

The processor, the console and `amends doctor` apply the same rules:

- Each compensator's latest report counts until it is `LIVE_MS` old or the compensator stops.
- A tool fails while any compensator reports that it does, because an undo can go to any of them.
- A failure outlives its compensator until another one reports, and a report that could not check the tool inherits it.
- A failure that no check has confirmed for `FORGOTTEN_MS` ends, so that it cannot stop agents for ever.
"""

from __future__ import annotations

from collections import defaultdict
from collections.abc import Collection, Iterable, Mapping, Sequence
from dataclasses import dataclass, replace
from fnmatch import fnmatchcase
from typing import Literal

import msgspec

from amends.schemas._record import Record

Status = Literal["failed", "unknown", "unchecked", "passed"]
STATUSES: tuple[Status, ...] = ("failed", "unknown", "unchecked", "passed")
"""From worst to best. `unknown` means that a check gave no answer, and `unchecked` that there is none to run."""

REPORT_MS = 60_000
"""The longest interval between a compensator's reports."""
LIVE_MS = 150_000
FORGOTTEN_MS = 900_000
REPORT_PARTITION = 0
"""The ledger partition of all reports, so that one processor sees those of every replica in order."""

COMPENSATORS_MAX = 50
RESULTS_BYTES_MAX = 16_000
ALL_TOOLS = "*"


class Result(Record):
    """The status that some tools share. A tool's name may be a contract's pattern."""

    status: Status
    reason: str
    tools: tuple[str, ...]


@dataclass(frozen=True, slots=True)
class Report:
    """One compensator's results, and when the ledger received them."""

    at_ms: int
    results: tuple[Result, ...]
    has_stopped: bool = False
    inherited_at_ms: int | None = None  # when a check last confirmed the failures that it has from earlier reports

    @property
    def confirmed_at_ms(self) -> int:
        return self.at_ms if self.inherited_at_ms is None else self.inherited_at_ms

    @property
    def failures(self) -> tuple[Result, ...]:
        return tuple(result for result in self.results if result.status == "failed")

    def is_live(self, now_ms: int) -> bool:
        return not self.has_stopped and now_ms - self.at_ms <= LIVE_MS


class UndoCheck(Record):
    """The worst status that a lane's compensators report for some tools, and which compensators report it."""

    status: Status
    reason: str
    tools: tuple[str, ...]
    compensators: tuple[str, ...]

    def __str__(self) -> str:
        reason = f": {self.reason}" if self.reason else ""
        return f"{list_names(self.tools)} on {list_names(self.compensators)}{reason}"


Reports = Mapping[str, Report]
"""The reports of one lane, by compensator."""


def list_names(names: tuple[str, ...]) -> str:
    """Return the first few names, and how many others there are."""
    return ", ".join(names[:3]) + (f" and {len(names) - 3} more" if len(names) > 3 else "")


def group_results(by_tool: Mapping[str, tuple[Status, str]]) -> tuple[Result, ...]:
    """Group tools by status and reason. Too long a list loses its best results, and then fails all tools."""
    tools: defaultdict[tuple[Status, str], list[str]] = defaultdict(list)
    for tool, outcome in sorted(by_tool.items(), key=lambda item: (STATUSES.index(item[1][0]), item)):
        tools[outcome].append(tool)
    results = [Result(*outcome, tuple(names)) for outcome, names in tools.items()]
    while len(msgspec.json.encode(results)) > RESULTS_BYTES_MAX:
        last = results.pop()
        if last.status == "failed":
            return (Result("failed", last.reason[:300], (ALL_TOOLS,)),)
        if kept := last.tools[: len(last.tools) // 2]:
            results.append(replace(last, tools=kept))
    return tuple(results)


def with_report(reports: Reports, by: str, report: Report) -> dict[str, Report]:
    """Return a lane's reports after the compensator `by` has written another."""
    now_ms = report.at_ms
    kept = {name: each for name, each in reports.items() if now_ms - each.at_ms < FORGOTTEN_MS}
    if report.has_stopped:
        last = kept.pop(by, report)
        if last.failures:
            kept[by] = replace(report, results=keep_failures(last).results, inherited_at_ms=last.confirmed_at_ms)
        return kept
    ended = [kept.pop(name) for name in list(kept) if name == by or not kept[name].is_live(now_ms)]
    failed = {
        tool: (result.reason, each.confirmed_at_ms)
        for each in sorted(ended, key=lambda each: each.confirmed_at_ms)
        if now_ms - each.confirmed_at_ms < FORGOTTEN_MS
        for result in each.failures
        for tool in result.tools
    }
    by_tool = {tool: (result.status, result.reason) for result in report.results for tool in result.tools}
    times_ms = []
    for tool, (status, _) in by_tool.items():
        if status == "unknown" and (found := failed.get(tool, failed.get(ALL_TOOLS))) is not None:
            by_tool[tool] = "failed", found[0]
            times_ms.append(found[1])
    kept[by] = replace(report, results=group_results(by_tool), inherited_at_ms=min(times_ms, default=None))
    return dict(sorted(kept.items(), key=lambda item: (bool(item[1].failures), item[1].at_ms))[-COMPENSATORS_MAX:])


def keep_failures(report: Report) -> Report:
    """Reduce a report to its failures, and to the other tools that a failing pattern matches but does not apply to."""
    patterns = [tool for result in report.failures for tool in result.tools if not set(tool).isdisjoint("*?[")]
    results = list(report.failures)
    for result in report.results:
        tools = tuple(tool for tool in result.tools if any(fnmatchcase(tool, pattern) for pattern in patterns))
        if tools and result.status != "failed":
            results.append(replace(result, tools=tools))
    return replace(report, results=tuple(results))


def combine_reports(reports: Reports, now_ms: int) -> tuple[UndoCheck, ...]:
    """Return each tool's worst status, worst first. Without a recent report there is none."""
    rows = [
        (name, result)
        for name, report in sorted(reports.items())
        if now_ms - report.at_ms < FORGOTTEN_MS
        for result in (report.results if report.is_live(now_ms) else keep_failures(report).results)
    ]
    worst: dict[str, Status] = {}
    names: defaultdict[tuple[Status, str, tuple[str, ...]], list[str]] = defaultdict(list)
    for name, result in sorted(rows, key=lambda row: STATUSES.index(row[1].status)):
        if tools := tuple(tool for tool in result.tools if worst.setdefault(tool, result.status) == result.status):
            names[result.status, result.reason, tools].append(name)
    return tuple(UndoCheck(*key, tuple(compensators)) for key, compensators in names.items())


def why_undos_fail(checks: Sequence[UndoCheck], tools: Collection[str]) -> str | None:
    """Return which of `tools` fail a compensator's check, or None. A tool's own contract outranks a pattern."""
    named = {name for check in checks for name in check.tools}
    for check in checks:
        matching = (tool for tool in tools if tool not in named and any(fnmatchcase(tool, p) for p in check.tools))
        if check.status == "failed" and (failing := sorted({*matching, *(set(tools) & set(check.tools))})):
            subject = f"{list_names(tuple(failing))} fail their check on the compensator"
            return f"the undo credentials of {subject} {list_names(check.compensators)}: {check.reason}"
    return None


def encode_json(value: Reports | Iterable[Result]) -> str:
    return msgspec.json.encode(value).decode()


def parse_results(text: str) -> tuple[Result, ...] | None:
    """Return the results in a compensator's report, or None if they are malformed or too long."""
    try:
        data = text.encode()
        return msgspec.json.decode(data, type=tuple[Result, ...]) if len(data) <= RESULTS_BYTES_MAX else None
    except (msgspec.DecodeError, UnicodeError, RecursionError):
        return None


def parse_reports(text: str) -> dict[str, Report]:
    """Return the reports that `encode_json` has encoded. Any other text holds none."""
    try:
        return msgspec.json.decode(text, type=dict[str, Report])
    except msgspec.DecodeError:
        return {}
