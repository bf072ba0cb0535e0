"""What remembered jobs and chats' threads cost one partition, at one size and at ten times that size."""

from __future__ import annotations

import time
from collections.abc import Callable

from amends.kafka.produce.publisher import Publisher
from amends.kafka.records import Outgoing
from amends.processors.model.state.header import Header, Job
from amends.processors.store.ended_jobs import ID_BYTES, EndedJobs
from amends.processors.store.thread_index import THREAD_OVERHEAD_BYTES, ThreadIndex
from amends.schemas.commands import Phase, StatusRecord
from amends.schemas.rules.threads import Task, name_thread
from amends.schemas.serialization.codec import encode
from amends.schemas.topics import DAY_MS
from bench.drain import write_records
from bench.environment import bench_environment
from bench.report import Figures
from bench.scale.in_process import in_own_process
from bench.scale.restart import make_one_workflow, measure_restart, write_first_checkpoint

TURNS_PER_THREAD = 5
LOOKUPS = 2_000
ROOM_BYTES = 10**12
Changes = list[tuple[bytes, bytes | None]]


def _fill_jobs(count: int, now_ms: int) -> tuple[Figures, Changes]:
    jobs = EndedJobs(ROOM_BYTES)
    for number in range(count):
        header = Header(
            f"job-{number}", 0, phase=Phase.SUCCEEDED, closed_at_ms=now_ms, job=Job(remember_for_ms=14 * DAY_MS)
        )
        jobs.add(header, now_ms)
    changes = list(jobs.changes())
    # A new job is the usual and the slowest case, because its lookup searches a whole bucket.
    lookup_us = _time_lookups(lambda number: jobs.find(f"new-{number}", None, now_ms))
    return {"room_bytes": ID_BYTES, "lookup_us": lookup_us}, changes


def _fill_threads(count: int, now_ms: int) -> tuple[Figures, Changes]:
    threads = ThreadIndex(30 * DAY_MS, ROOM_BYTES)
    for number in range(count):
        chat = f"{number // TURNS_PER_THREAD:036}/"
        id = f"{chat}{number:032}"
        status = StatusRecord(id, number, 0, Phase.SUCCEEDED, number, agent_id="assistant", timestamp_ms=now_ms)
        threads.add(name_thread(chat), Task(id, number, encode(status), now_ms))
    changes = list(threads.changes())
    names = [name_thread(f"{number:036}/") for number in range(LOOKUPS)]
    room_bytes = sum(len(value or b"") + THREAD_OVERHEAD_BYTES for _, value in changes) / count
    return {"room_bytes": room_bytes, "lookup_us": _time_lookups(lambda number: threads.find(names[number]))}, changes


KINDS = {"jobs": (_fill_jobs, 300_000), "turns": (_fill_threads, 30_000)}


def _time_lookups(find: Callable[[int], object]) -> float:
    began = time.process_time()
    for number in range(LOOKUPS):
        find(number)
    return 1e6 * (time.process_time() - began) / LOOKUPS


def run() -> Figures:
    now_ms = time.time_ns() // 1_000_000
    filled = [
        (kind, count, *in_own_process(fill, count, now_ms))
        for kind, (fill, smallest) in KINDS.items()
        for count in (smallest, 10 * smallest)
    ]
    events = make_one_workflow()
    figures: Figures = {kind: [] for kind in KINDS}
    for kind, count, row, changes in filled:
        with bench_environment("room", 1) as here, Publisher(here.settings) as publisher:
            write_first_checkpoint(here, publisher, events)
            empty = measure_restart(here, "empty", 1)
            topic = here.settings.topics.changelog()
            write_records(publisher, (Outgoing(topic, key, value, 0) for key, value in changes))
            full = measure_restart(here, "full", 1)
        row |= {
            "count": count,
            "peak_bytes": 2**20 * (full["peak_mb"] - empty["peak_mb"]) / count,
            "restore_us": 1e6 * (full["wall_s"] - empty["wall_s"]) / count,
        }
        figures[kind].append(row)
    return figures


def describe(figures: Figures) -> list[str]:
    return [
        f"{row['count']:>9,} {kind:<5}  each: {row['room_bytes']:.0f} bytes of room, {row['peak_bytes']:.0f} at the "
        f"peak of a restore, {row['restore_us']:.1f} µs of its time; a lookup: {row['lookup_us']:.1f} µs"
        for kind in KINDS
        for row in figures[kind]
    ]
