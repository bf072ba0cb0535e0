"""End-to-end test in containers: `python -m tests.containers`, or `make test-docker`.

It builds and inspects the image, starts the compose project, runs every demo scenario while killing containers, and
removes the project. It then runs tests that take Kafka and Redis from containers. It exits with 1 if anything failed or
was left behind, and cleans up when terminated. If Docker is not running and the user is root, it starts a temporary
daemon. If no image registry is reachable, it builds substitute images from packages.
"""

from __future__ import annotations

import argparse
import re
import sys
import time
from collections.abc import Iterator, Sequence

from tests.containers.engine import Docker, DockerMissing, docker, ran
from tests.containers.images import OURS, base_images, build_ours, have_images
from tests.containers.project import Project, project
from tests.containers.scenarios import FAULTS, play
from tests.support.termination import interrupted_when_told_to_end

INTERRUPTED = 130
AT_ONCE_CPU_S, AT_ONCE_S = 1.0, 30.0
"""The CPU time that a startup error may cost, and the elapsed time that it may take on a busy machine."""
TIMED = 'TIMEFORMAT="took %R s, on a core %U and %S"; time amends "$@"'
TIMES = re.compile(r"^took (\S+) s, on a core (\S+) and (\S+)$", re.MULTILINE)
BUILD_TOOLS = ("gcc", "cc", "make", "git")
STOPS = ("processor-1", "processor-faust-1", "compensator-1", "warehouse")
FAUST = "faust"
SCENARIOS_OF_FAUST = ("killed", "clean")
SERVERS = "tests/integration/test_local_servers.py"
OF_CONTAINERS = (
    f"{SERVERS}::test_apache_kafka_keeps_acknowledged_records_over_a_kill_and_a_restart",
    f"{SERVERS}::test_a_redis_server_appends_and_never_evicts_and_keeps_its_data_over_a_restart",
)
"""Tests that kill and restart a server, and so use every operation of its fixture."""


def main(arguments: Sequence[str] | None = None) -> int:
    parser = argparse.ArgumentParser(prog="python -m tests.containers", description=__doc__)
    parser.add_argument("--scene", action="append", choices=sorted(FAULTS), help="run only this scenario (repeatable)")
    parser.add_argument("--timeline", action="store_true", help="print the timeline of each scenario")
    parser.add_argument("--compose", metavar="PROGRAM", help="the Compose program to use instead of the detected one")
    options = parser.parse_args(arguments)
    try:
        with interrupted_when_told_to_end(), docker(options.compose) as engine:
            say(f"compose {ran([*engine.compose, 'version', '--short'], engine.environment).stdout.strip()}")
            problems = _run(engine, options.scene or list(FAULTS), timeline=options.timeline)
    except DockerMissing as missing:
        say(f"not run: {missing}")
        return 2
    except KeyboardInterrupt:
        say("terminated: all containers were removed")
        return INTERRUPTED
    for problem in problems:
        say(f"FAILED  {problem}")
    say("some checks failed" if problems else "all checks passed")
    return 1 if problems else 0


def say(line: str) -> None:
    print(f"{time.strftime('%H:%M:%S')}  {line}", flush=True)


def _run(engine: Docker, scenarios: Sequence[str], *, timeline: bool) -> list[str]:
    for image in have_images(engine):
        say(f"{image} could not be pulled, so a substitute was built from packages")
    try:
        build_ours(engine)
        return [*_image(engine), *_up(engine, scenarios, timeline=timeline), *_served(engine)]
    finally:
        for tag in OURS.values():
            engine.run("image", "rm", "--force", tag, check=False)


def _up(engine: Docker, scenarios: Sequence[str], *, timeline: bool) -> list[str]:
    problems: list[str] = []
    with project(engine, [FAUST]) as up:
        say(f"up and healthy: {', '.join(up.running())}")
        for scenario in scenarios:
            problems += _run_scenario(up, scenario, timeline=timeline)
        for scenario in (scenario for scenario in SCENARIOS_OF_FAUST if scenario in scenarios):
            problems += _run_scenario(up, scenario, FAUST, timeline=timeline)
        problems += list(_console(up))
        problems += list(_stops(up))
    if left := up.left():
        problems.append(f"left after `down`: {', '.join(left)}")
    return problems


def _run_scenario(up: Project, scenario: str, engine: str = "", *, timeline: bool) -> list[str]:
    begun_s = time.monotonic()
    played = play(up, scenario, engine)
    if timeline:
        print(played.timeline)
    problems = played.list_problems(scenario)
    name = f"{scenario} on {engine}" if engine else scenario
    word = "failed" if problems else "passed"
    say(f"scenario {name}: {word} after {time.monotonic() - begun_s:.0f} s; {'; '.join(played.faults)}")
    up.wait_until_healthy()
    return problems


def _image(engine: Docker) -> Iterator[str]:
    """Print the images' sizes. Check the user, the absence of build tools, and the error for missing settings."""
    base = _size(engine, base_images()["python"])
    for tag in OURS.values():
        say(
            f"{tag}: {_size(engine, tag) / 1e6:.0f} MB, of which amends adds {(_size(engine, tag) - base) / 1e6:.0f} MB"
        )
    who = engine.run("run", "--rm", "--entrypoint", "id", OURS["amends"], "-u").stdout.strip()
    if who != "10001":
        yield f"the image runs as user {who} instead of 10001"
    for tool in BUILD_TOOLS:
        found = engine.run("run", "--rm", "--entrypoint", "sh", OURS["amends"], "-c", f"command -v {tool}", check=False)
        if found.returncode == 0:
            yield f"the image contains the build tool {tool}"
    for command in (["processor"], ["compensator", "shop"], ["topics", "create"]):
        bash = ("--entrypoint", "bash", OURS["amends"], "-c", TIMED, "amends")
        run = engine.run("run", "--rm", *bash, *command, check=False)
        times = TIMES.search(run.stderr)
        at_once = times and float(times[1]) < AT_ONCE_S and float(times[2]) + float(times[3]) < AT_ONCE_CPU_S
        if run.returncode != 2 or "AMENDS_KAFKA__BOOTSTRAP_SERVERS is not set" not in run.stderr or not at_once:
            yield f"without settings `amends {' '.join(command)}` exited with {run.returncode}:\n{run.stderr}"


def _size(engine: Docker, image: str) -> int:
    return int(engine.run("image", "inspect", "--format", "{{.Size}}", image).stdout)


def _console(up: Project) -> Iterator[str]:
    """Run an operator's commands in the console's container."""
    for words in (["topics", "check"], ["workflows", "list", "--limit", "1"]):
        try:
            up.compose("run", "--rm", "-T", "console", *words)
        except RuntimeError as failed:
            yield str(failed)


def _stops(up: Project) -> Iterator[str]:
    """Stop each service with SIGTERM, and check that it exits with 0."""
    for service in STOPS:
        up.compose("stop", service)
        code = up.state(service)["ExitCode"]
        if code != 0:
            yield f"{service} exited with {code} on SIGTERM:\n{up.compose('logs', '--tail=15', service)}"


def _served(engine: Docker) -> Iterator[str]:
    """Run tests whose Kafka and Redis are containers (see `servers`). A skipped test counts as a failure."""
    begun_s = time.monotonic()
    environment = {**engine.environment, "AMENDS_TEST_SERVERS": "containers"}
    run = ran([sys.executable, "-m", "pytest", "-q", "-rs", *OF_CONTAINERS], environment, check=False)
    if f"{len(OF_CONTAINERS)} passed" not in run.stdout:
        yield f"tests with servers in containers:\n{run.stdout}{run.stderr}"
    say(f"tests with servers in containers: finished after {time.monotonic() - begun_s:.0f} s")


if __name__ == "__main__":
    sys.exit(main())
