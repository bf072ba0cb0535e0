"""Bytes per workflow: in each topic's log, on each component's connections to Kafka, and in Redis."""

from __future__ import annotations

import time
from collections import Counter

import redis

from bench.environment import BenchEnvironment, bench_environment
from bench.loads import Agent
from bench.report import Figures
from bench.scale.meters import log_bytes, socket_bytes
from bench.workload.jobs import JOBS, Job
from bench.workload.service import read_counters

IN_FLIGHT = "32"
RAMP_S, SECONDS = 4.0, 8.0


def run(partitions: int) -> Figures:
    with bench_environment("traffic", partitions) as found:
        pids = {"processor": found.parts.amends("processor", "processor").pid, "compensator": found.compensator().pid}
        return {name: _measure(found, pids, job) for name, job in JOBS.items()}


def _measure(found: BenchEnvironment, pids: dict[str, int], job: Job) -> Figures:
    agent = Agent(found.parts, job.name, IN_FLIGHT, SECONDS + 1, RAMP_S, job)
    agent.wait_for("measuring", 60)
    pids = {"agent": agent.part.pid, **pids}
    before = _read_meters(found, pids)
    time.sleep(SECONDS)
    after = _read_meters(found, pids)
    agent.wait_for("{", 90)
    grown = {name: after[name] - before[name] for name in after}
    workflows = grown["calls"].total() / job.calls
    if not grown["calls"]["undos"]:
        raise SystemExit(f"no workflow of job {job.name} was rolled back within {SECONDS:g} s")
    own = f"{found.settings.topic_prefix}."
    return {
        "workflows": workflows,
        "topics": {topic.replace(own, "amends."): size / workflows for topic, size in grown["logs"].most_common()},
        "sockets": {name: {way: grown[name][way] / workflows for way in ("sent", "received")} for name in pids},
        "redis_undo_bytes": grown["redis"]["bytes"] / grown["calls"]["undos"],
    }


def _read_meters(found: BenchEnvironment, pids: dict[str, int]) -> dict[str, Counter[str]]:
    assert found.servers.kafka.folder is not None
    sockets = socket_bytes(pids, found.kafka_port)
    effects, undos = read_counters(found.counters)
    logs = log_bytes(found.servers.kafka.folder)
    with redis.Redis.from_url(found.servers.redis.url) as client:
        used = client.info("memory")["used_memory"]
    return {**sockets, "calls": Counter(effects=effects, undos=undos), "logs": logs, "redis": Counter(bytes=used)}


def describe(figures: Figures) -> list[str]:
    rows: dict[str, dict[str, float]] = {}
    for job, found in figures.items():
        for topic, size in found["topics"].items():
            rows.setdefault(f"log of {topic}", {})[job] = size
    for job, found in figures.items():
        for name, ways in found["sockets"].items():
            for way, size in ways.items():
                rows.setdefault(f"{way} by the {name}", {})[job] = size
        rows.setdefault("Redis, per undo", {})[job] = found["redis_undo_bytes"]
    lines = [f"{'bytes per workflow':<48}" + "".join(f" | {'job ' + job:>7}" for job in figures)]
    return lines + [
        f"{name:<48}" + "".join(f" | {row.get(job, 0):7,.0f}" for job in figures) for name, row in rows.items()
    ]
