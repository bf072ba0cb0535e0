"""Import rules: pure modules use no clock, randomness or I/O, and agents need no extra. `make check` checks layers."""

from __future__ import annotations

import json
import subprocess
import sys

import grimp
import pytest
from tests.architecture.source_roots import IMPURE, PURE, portion

BASE = ("schemas", "tools", "kafka", "producers")
EXTRAS = (
    "rattler", "click", "hiredis", "localstripe", "prometheus_client", "psutil", "redis", "rich", "stripe",
    "typer", "httpx2", "mcp", "yaml", "authlib", "fastapi", "httpx", "itsdangerous", "jinja2",
    "opentelemetry", "starlette", "uvicorn",
)  # fmt: skip


@pytest.fixture(scope="module")
def graph() -> grimp.ImportGraph:
    return grimp.build_graph("amends", include_external_packages=True, cache_dir=None)


def pure_modules(graph: grimp.ImportGraph) -> list[str]:
    return [module for module in sorted(graph.modules) if any(f"{module}.".startswith(f"{name}.") for name in PURE)]


def test_pure_modules_import_no_clock_randomness_or_socket(graph: grimp.ImportGraph) -> None:
    broken = []
    for module in pure_modules(graph):
        for outside in sorted(IMPURE & graph.modules):
            chain = graph.find_shortest_chain(module, outside)
            if chain is not None:
                broken.append(" -> ".join(chain))
    assert broken == []


def test_every_module_listed_as_pure_exists(graph: grimp.ImportGraph) -> None:
    assert [name for name in PURE if name not in graph.modules] == []


def test_the_packages_that_agents_import_need_no_extra() -> None:
    modules = [
        f"amends.{'.'.join(path.relative_to(portion(part).parent).with_suffix('').parts)}".removesuffix(".__init__")
        for part in BASE
        for path in sorted(portion(part).rglob("*.py"))
        if "integrations" not in path.parts and path.name != "yaml_file.py"  # imported only to read a YAML file
    ]
    program = """
import importlib, json, sys, threading
blocked, modules = json.loads(sys.argv[1])
class Blocked:
    def find_spec(self, name, path=None, target=None):
        if name.split(".")[0] in blocked:
            raise ModuleNotFoundError(f"No module named {name!r}", name=name)
sys.meta_path.insert(0, Blocked())
for module in modules:
    importlib.import_module(module)
assert threading.active_count() == 1, "an import started a thread"
"""
    arguments = json.dumps([EXTRAS, modules])
    run = subprocess.run([sys.executable, "-c", program, arguments], capture_output=True, text=True, check=False)
    assert run.returncode == 0, run.stderr


def test_up_imports_neither_the_demo_nor_its_dependencies() -> None:
    absent = ["stripe", "localstripe", "psycopg", "amends.local.demo", "amends.local.scenarios", "amends.local.story"]
    program = f"import sys; sys.modules.update(dict.fromkeys({absent})); import amends.local.up"
    subprocess.run([sys.executable, "-c", program], check=True)
