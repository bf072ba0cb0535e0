"""Finds the unfinished workflows in a ledger, whose offsets may not be the recorded ones.

The export's first pass over the ledger keeps only the records of recently active workflows, and notes which ids need a
closer look. Further passes read those in full. Memory therefore follows the unfinished work and the number of child
workflows.

The ledger is read up to three times. A workflow is listed unless its events show that it finished. That includes a
child whose parent has not succeeded, and a workflow whose start is not in the copy.
"""

from __future__ import annotations

from collections.abc import Callable, Iterable, Iterator, Set
from dataclasses import replace

from amends.console.operations.exported_runs import ExportedRun, JudgedRun, Relatives, RunName, judge_runs
from amends.console.operations.read_topics import read_topics
from amends.console.views.exported_calls import ANY_TOOL
from amends.console.views.replay import StoredRecord
from amends.kafka.records import Record
from amends.kafka.settings import KafkaSettings
from amends.kafka.signing.keyring import Keyring, load_keyring
from amends.processors.state_machine.decode import is_workflow_key

SWEEP_RECORDS = 20_000
"""The first pass judges a workflow once this many records have followed its last one."""

ReadLedger = Callable[[], Iterable[Record]]


def export_unfinished(settings: KafkaSettings) -> list[ExportedRun]:
    """Return the runs in the ledger that are not known to be finished. Raises KafkaFault or SettingsWrong."""
    keyring = load_keyring(settings, is_copy=True)  # MirrorMaker renames topics; signatures name the installation
    return find_unfinished(lambda: read_topics(settings, [settings.topics.ledger]), keyring)


def find_unfinished(
    read: ReadLedger, keyring: Keyring | None = None, sweep_records: int = SWEEP_RECORDS
) -> list[ExportedRun]:
    """Return the runs that are not known to be finished, oldest first. `read` is called up to three times."""
    parents: dict[RunName, RunName] = {}  # of the children that succeeded
    succeeded: set[RunName] = set()  # of the runs that have children
    trees = _WorkflowTrees()

    def judge(groups: Iterable[tuple[bytes, list[Record]]], *, are_whole: bool = False) -> Iterator[ExportedRun]:
        for key, records in groups:
            for judged in judge_runs(key.decode(), _screen(records, keyring)):
                run, is_success, _ = judged
                if are_whole or not run.reason:  # otherwise it is read again, and this may be only a part of it
                    trees.add(judged)
                succeeded.discard(run.name)
                parents.pop(run.name, None)
                if is_success and run.children:
                    succeeded.add(run.name)
                if is_success and run.parent_workflow_id is not None:
                    parents[run.name] = run.parent_workflow_id, run.parent_workflow_offset
                yield run

    def is_final(name: RunName) -> bool:
        for _ in range(len(parents) + 1):  # bad records could form a cycle
            if name not in parents:
                return True
            if (name := parents[name]) not in succeeded:
                break
        return False

    doubted = {run.workflow_id for run in judge(_group_idle(read(), sweep_records)) if run.reason}
    groups = _group(read, doubted)
    unfinished = {run.workflow_id for run in judge(groups, are_whole=True) if run.reason}
    provisional = {name for name in parents if not is_final(name)}
    groups = [(key, records) for key, records in groups if key.decode() in unfinished]
    groups += _group(read, {workflow_id for workflow_id, _ in provisional} - unfinished)
    reason = "it succeeded as a child, but its parents are not known to have succeeded"
    found = [
        replace(run, reason=run.reason or reason)
        for key, records in groups
        for run, _, _ in judge_runs(key.decode(), _screen(records, keyring), trees.find_relatives(key.decode()))
        if run.reason or run.name in provisional
    ]
    return sorted(found, key=lambda run: (run.started_at_ms, run.name))


class _WorkflowTrees:
    """Links parents and children by their ids. Runs that share an id count as one, which can only add doubt."""

    def __init__(self) -> None:
        self._links: dict[str, set[str]] = {}
        self._members: dict[str, Relatives] = {}
        self._merged: dict[str, Relatives] = {}

    def add(self, judged: JudgedRun) -> None:
        run = judged.run
        linked = [*run.children, *filter(None, [run.parent_workflow_id])]
        for other in linked:
            self._links.setdefault(run.workflow_id, set()).add(other)
            self._links.setdefault(other, set()).add(run.workflow_id)
        if linked or ANY_TOOL in judged.as_relative.tools:  # without its start, a child does not name its parent
            self._members[run.workflow_id] = _merge([self._members.get(run.workflow_id), judged.as_relative])

    def find_relatives(self, workflow_id: str) -> Relatives:
        """Return what a workflow's whole tree has done. Call it only after the last `add`."""
        if workflow_id not in self._links:
            return Relatives()
        if workflow_id not in self._merged:
            tree = {workflow_id}
            queue = [workflow_id]
            while queue:
                new = self._links[queue.pop()] - tree
                tree |= new
                queue += new
            missing = Relatives(frozenset({ANY_TOOL}))
            self._merged |= dict.fromkeys(tree, _merge(self._members.get(member, missing) for member in tree))
        return self._merged[workflow_id]


def _merge(parts: Iterable[Relatives | None]) -> Relatives:
    known = [part for part in parts if part is not None]
    tools = frozenset(tool for part in known for tool in part.tools)
    return Relatives(tools, any(part.has_closed_child for part in known))


def _screen(records: list[Record], keyring: Keyring | None) -> list[StoredRecord]:
    admitted = {record.offset for record in (records if keyring is None else keyring.admitted(records))}
    return [
        StoredRecord(
            r.offset, r.appended_at_ms, r.key or b"", r.value, r.headers, (), "" if r.offset in admitted else "unsigned"
        )
        for r in records
    ]


def _group_idle(records: Iterable[Record], sweep_records: int) -> Iterator[tuple[bytes, list[Record]]]:
    """Yield each workflow's records once it has gone idle. Records that come later form another group."""
    older: dict[tuple[int, bytes], list[Record]] = {}
    newer: dict[tuple[int, bytes], list[Record]] = {}
    for count, record in enumerate(records, start=1):
        if record.key is not None and is_workflow_key(record.key):
            name = record.partition, record.key
            if name not in newer:
                newer[name] = older.pop(name, [])
            newer[name].append(record)
        if count % sweep_records == 0:
            yield from ((key, group) for (_, key), group in older.items())
            older, newer = newer, {}
    yield from ((key, group) for (_, key), group in (older | newer).items())


def _group(read: ReadLedger, workflow_ids: Set[str]) -> list[tuple[bytes, list[Record]]]:
    keys = {workflow_id.encode() for workflow_id in workflow_ids}
    groups: dict[tuple[int, bytes], list[Record]] = {}
    for record in read() if keys else ():
        if record.key is not None and record.key in keys:
            groups.setdefault((record.partition, record.key), []).append(record)
    return [(key, group) for (_, key), group in groups.items()]
