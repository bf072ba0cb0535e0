"""The wheel works with both ends of its dependency ranges, installed as users install it: without constraints.txt."""

from __future__ import annotations

import os
import shutil
import subprocess
import sys
import tomllib
from functools import cache
from pathlib import Path

import pytest
from packaging.requirements import Requirement
from tests.architecture.source_roots import ROOT
from tests.frameworks.environments import FRAMEWORKS
from tests.support.environments import OLDEST_PYTHON
from tests.support.kafka_helpers import eventually

# Any new release of a dependency can fail these tests. In CI, test_distribution.py installs the wheel with the pins.
pytestmark = pytest.mark.exhaustive

PROJECT = tomllib.loads((ROOT / "pyproject.toml").read_text("utf-8"))["project"]
EXTRAS = PROJECT["optional-dependencies"]
ADAPTERS = ["celery", "dbos", "restate", "temporal"]
"""Modules of `amends.integrations` with an extra of the same name, which `all` leaves out."""

IMPORT_EVERYTHING = """
import importlib, pathlib, sys, amends
root = pathlib.Path(amends.__path__[0])
for path in sorted(root.rglob("*.py")):
    name = ".".join(path.relative_to(root.parent).with_suffix("").parts).removesuffix(".__init__")
    if not any(part in name for part in (".__main__", ".faust_app", "pytest_plugin", "mcp", *sys.argv[1:])):
        importlib.import_module(name)
"""
"""`faust_app` connects when it is imported, the pytest plugin needs pytest, and the `mcp` extra has its own test."""


def environment(variables):
    """Return an environment without the source tree and the developer's settings and constraints."""
    hidden = ("AMENDS_", "PYTHON", "PIP_CONSTRAINT", "UV_CONSTRAINT")
    return {name: value for name, value in os.environ.items() if not name.startswith(hidden)} | (variables or {})


def run(*command, folder, variables=None):
    env = environment(variables)
    done = subprocess.run(command, cwd=folder, env=env, capture_output=True, text=True, check=False, timeout=600)
    assert done.returncode == 0, f"{command} exited with {done.returncode}:\n{done.stdout}{done.stderr}"
    return done.stdout


@cache
def list_pip_settings():
    return run(sys.executable, "-m", "pip", "config", "list", folder=ROOT)


def uv(*arguments, folder):
    """Run uv with the index and certificates that pip is configured to use. uv does not read pip's settings."""
    listed = list_pip_settings()
    pip = {
        name.rpartition(".")[2]: value.strip("'") for name, _, value in (x.partition("=") for x in listed.split("\n"))
    }
    names = {"index-url": "UV_DEFAULT_INDEX", "extra-index-url": "UV_INDEX", "cert": "SSL_CERT_FILE"}
    variables = {variable: pip[name] for name, variable in names.items() if name in pip and variable not in os.environ}
    return run(
        shutil.which("uv") or Path(sys.executable).with_name("uv"), *arguments, folder=folder, variables=variables
    )


def at_lower_bounds(lines):
    """Pin each requirement to its lower bound."""
    return [
        f"{found.name}=={bound.version}"
        for found in map(Requirement, lines)
        if found.name != "amends" and (found.marker is None or found.marker.evaluate())
        for bound in found.specifier
        if bound.operator == ">="
    ]


def install(folder, wheel, extras, pins):
    """Return the bin directory of a new environment. The lowest releases have no wheels for a later Python."""
    uv("venv", "--python", OLDEST_PYTHON if pins else sys.executable, "env", folder=folder)
    uv("pip", "install", "--python", "env", f"amends[{','.join(extras)}] @ {wheel.as_uri()}", *pins, folder=folder)
    print(uv("pip", "freeze", "--python", "env", folder=folder))  # shown with a failure
    return folder / "env" / "bin"


@pytest.fixture(scope="module")
def wheel(tmp_path_factory):
    out = tmp_path_factory.mktemp("dist")
    run(sys.executable, "-m", "build", "--wheel", "--no-isolation", "--outdir", str(out), str(ROOT), folder=out)
    (found,) = out.glob("*.whl")
    return found


@pytest.fixture(scope="module", params=["newest", "lowest"])
def installed(request, wheel, tmp_path_factory):
    """The lowest leaves out `mcp`, the frameworks and adapters, whose own requirements would hide our lower bounds."""
    folder = tmp_path_factory.mktemp(request.param)
    if request.param == "newest":
        return install(folder, wheel, ["all"], [])
    extras = [name for name in EXTRAS if name.replace("-", "_") not in ("all", "mcp", *FRAMEWORKS, *ADAPTERS)]
    lines = [*PROJECT["dependencies"], *(line for name in extras for line in EXTRAS[name])]
    return install(folder, wheel, extras, at_lower_bounds(lines))


def test_every_module_can_be_imported(installed, tmp_path):
    adapters = [f"amends.integrations.{name}" for name in (*FRAMEWORKS, *ADAPTERS)]  # tested with their own extras
    needs_langchain = "amends.local.story.trip_agent"  # the demo's test runs it
    # Each of these is imported only if the user has its library.
    drivers = "drivers.async_pg", "drivers.psycopg_2", "drivers.langgraph_store"
    run(installed / "python", "-c", IMPORT_EVERYTHING, *adapters, needs_langchain, *drivers, folder=tmp_path)


@pytest.mark.parametrize("lowest", [False, True], ids=["newest", "lowest"])
def test_the_mcp_extra_can_be_imported(wheel, lowest, tmp_path):
    programs = install(tmp_path, wheel, ["mcp"], at_lower_bounds(EXTRAS["mcp"]) if lowest else [])
    run(programs / "python", "-c", "import amends.compensators.execution.mcp_transport", folder=tmp_path)


@pytest.mark.parametrize("lowest", [False, True], ids=["newest", "lowest"])
@pytest.mark.parametrize("name", ADAPTERS)
def test_an_adapter_can_be_imported_with_its_extra_alone(wheel, name, lowest, tmp_path):
    programs = install(tmp_path, wheel, [name], at_lower_bounds(EXTRAS[name]) if lowest else [])
    run(programs / "python", "-c", f"import amends.integrations.{name}", folder=tmp_path)


@pytest.mark.parametrize("engine", ["transactions", "faust"])
def test_a_failed_workflow_is_undone(installed, engine, kafka, redis_url, topic_prefix, tmp_path):
    variables = {
        "AMENDS_KAFKA__BOOTSTRAP_SERVERS": kafka.bootstrap_servers,
        "AMENDS_KAFKA__TOPIC_PREFIX": topic_prefix,
        "AMENDS_KAFKA__LANES": "shop",
        "AMENDS_KAFKA__PARTITIONS": "1",
        "AMENDS_KAFKA__REPLICATION_FACTOR": "1",
        "AMENDS_PROCESSOR__ENGINE": engine,
        "AMENDS_PROCESSOR__APPLICATION_ID": topic_prefix,
        "AMENDS_COMPENSATOR__REDIS_URL": redis_url,
        "AMENDS_COMPENSATOR__REGISTRY_PREFIX": topic_prefix,
        "AMENDS_COMPENSATOR__PROCESSES": "1",
        "AMENDS_PRODUCER__STANDING_WITHIN_MS": "60s",  # the agent waits for the processor to start
    }
    amends, world = installed / "amends", tmp_path / "world.txt"
    shutil.copy(Path(__file__).with_name("shop.py"), tmp_path)
    run(amends, "topics", "create", folder=tmp_path, variables=variables)
    services = [
        subprocess.Popen([amends, *arguments], cwd=tmp_path, env=environment(variables))
        for arguments in (["processor"], ["compensator", "shop"])
    ]
    try:
        run(installed / "python", "-c", "import shop; shop.main()", folder=tmp_path, variables=variables)
        eventually(lambda: "cancel flight" in world.read_text() or any(each.poll() for each in services), 180)
        assert world.read_text().splitlines() == ["book flight", "book hotel", "cancel hotel", "cancel flight"]
        listing = (amends, "workflows", "list", "--json")
        eventually(lambda: "COMPENSATED" in run(*listing, folder=tmp_path, variables=variables), 180)
    finally:
        for service in services:
            service.terminate()
        for service in services:
            service.wait(90)


def test_the_demo_runs(installed, kafka, redis_url, tmp_path):
    """It exits with 1 if its payment, warehouse or shipping service is left with an effect."""
    run(installed / "amends", "demo", "--kafka", kafka.bootstrap_servers, "--redis", redis_url, folder=tmp_path)
