"""The comparison with other engines: jobs, the check of their effects, ratios and targets."""

import pytest
from bench.peers import command, engines, ratios
from bench.peers.window import ClosedLoop
from bench.workload.jobs import H, S
from bench.workload.service import Service, create_counters, read_counters


def window(engine, number, workflows_s, step_p50_ms=1.0, **changes):
    return {
        **dict.fromkeys(ratios.MEASURES, 1.0),
        "engine": engine,
        "round": number,
        "job": "S",
        "load": "32",
        "workflows_s": workflows_s,
        "step_p50_ms": step_p50_ms,
        "parts": {"generator": 1.0},
        "idle_cores": 0.01,
        "other_cores": 0.01,
        **changes,
    }


def test_every_workflow_of_job_s_and_one_in_fifty_of_job_h_is_rolled_back():
    assert S.expected(10) == (30, 30)
    assert H.expected(1_000) == (9_980, 180)
    assert (S.calls, H.calls) == (6, 10.16)


def test_the_counters_are_visible_outside_the_service(tmp_path):
    path = create_counters(tmp_path / "counters")
    agent, compensator = Service(str(path)), Service(str(path))
    agent.do(0)
    agent.do(1)
    compensator.undo()
    assert read_counters(path) == (2, 1)


def test_counts_are_checked_relative_to_the_start_of_the_generator():
    command.check_counts("amends", H, 60, (5, 5), (5 + 599, 5 + 9))


@pytest.mark.parametrize("seen", [(30, 29), (30, 31), (29, 30), (31, 30)])
def test_a_missing_or_repeated_call_fails_the_run(seen):
    with pytest.raises(SystemExit, match=f"30 effects and 30 undos, but the tools saw {seen[0]} and {seen[1]}"):
        command.check_counts("restate", S, 10, (0, 0), seen)


async def test_the_loop_fails_exactly_the_workflows_that_the_check_expects():
    failed = []

    async def run(job, workflow_id, fails):
        failed.append(fails)
        load.stopping = len(failed) >= 130
        return [1] * job.steps

    load = ClosedLoop(run, H, "w", 4)
    await load.until_stopped()
    assert H.expected(len(load.workflow_us))[1] == 9 * sum(failed) == 27


def test_ratios_are_taken_within_each_round():
    rates = {"amends": (100, 300, 200), "restate": (50, 400, 200)}
    windows = [window(name, number, rate) for name in rates for number, rate in enumerate(rates[name])]
    found = ratios.summarise(windows[::-1])["S"]["32"]
    assert found["ratios"]["restate"]["workflows_s"] == {"median": 1.0, "lowest": 0.75, "highest": 2.0}
    assert found["engines"]["amends"]["workflows_s"] == 200
    assert "1.00 (0.75-2.00)" in ratios.table(ratios.summarise(windows))


@pytest.mark.parametrize(
    ("rate", "step_ms", "expected"),
    [
        (125, 0.8, "workflows/s 1.25 (target 1.25) · step p50 0.8 (target 0.8)"),
        (124, 0.5, "workflows/s 1.24 (target 1.25, MISSED) · step p50 0.5 (target 0.8)"),
        (200, 0.9, "workflows/s 2 (target 1.25) · step p50 0.9 (target 0.8, MISSED)"),
    ],
)
def test_targets_are_a_lowest_throughput_and_a_highest_overhead(rate, step_ms, expected):
    jobs = ratios.summarise([window("amends", 0, rate, step_ms), window("restate", 0, 100)])
    assert ratios.verdicts(jobs)[1].endswith(expected)


def test_without_restate_no_target_counts_as_met():
    jobs = ratios.summarise([window("amends", 0, 100), window("dbos", 0, 10)])
    assert all(line.endswith("not measured") for line in ratios.verdicts(jobs))


def test_windows_on_a_busy_machine_are_reported():
    [line] = ratios.disturbance([window("amends", 0, 1), window("amends", 1, 1, other_cores=0.5)])
    assert "1 of 2 windows were DISTURBED" in line


def test_a_peer_without_a_folder_in_ram_is_unavailable(monkeypatch, tmp_path):
    monkeypatch.setattr(engines, "RAM", tmp_path / "missing")
    monkeypatch.setattr(engines, "_find_postgres", lambda: tmp_path)
    with pytest.raises(engines.PeerUnavailableError, match="must be in RAM"), engines.dbos():
        pass


@pytest.mark.parametrize(
    "arguments", [["--peers", "temporal"], ["--jobs", "X"], ["--loads", "200/s"], ["--rounds", "0"], ["--seconds", "0"]]
)
def test_a_bad_argument_is_named_before_any_server_starts(arguments, capsys):
    with pytest.raises(SystemExit):
        command.main(arguments)
    assert f"argument {arguments[0]}: " in capsys.readouterr().err
