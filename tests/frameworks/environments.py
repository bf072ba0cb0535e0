"""Runs the shared suite for each agent framework in an environment of its own, because their dependencies conflict.

    python -m tests.frameworks.environments [--newest] [--install-only] [--at-once N] [NAME...] [-- PYTEST_ARGUMENT...]
    python -m tests.frameworks.environments --lock [NAME...]

An environment has exactly the packages in `locks/NAME.txt`. `--lock` writes that file again, for the framework's
release in constraints.txt. `--newest` uses a second environment with the newest releases that install together.
The name `oldest` stands for the suite of `oldest.py`, which tests the lower bounds of amends' dependencies.
"""

import argparse
import os
import subprocess
import sys
import tempfile
import time
from concurrent.futures import ThreadPoolExecutor
from contextlib import ExitStack, contextmanager
from pathlib import Path
from xml.etree import ElementTree

from tests.frameworks import oldest
from tests.frameworks.driver import CORE_DRIVERS, GATEWAY
from tests.frameworks.oldest import OLDEST
from tests.support.environments import CHECKOUT, OLDEST_PYTHON, Environment, UnlockedError, read_pins
from tests.support.seeds import TEST_SEED
from tests.support.shared_broker import NEVER_RESTARTED

from amends.local.servers.kafka import start_kafka
from amends.local.servers.redis import start_redis

LOCKS = Path(__file__).resolve().parent / "locks"

# The module in amends.integrations, and the distributions that it adapts.
FRAMEWORKS = {
    "langchain": ["langchain", "langgraph", "deepagents"],
    "openai_agents": ["openai-agents"],
    "pydantic_ai": ["pydantic-ai-slim"],
    "crewai": ["crewai"],
    "agent_framework": ["agent-framework-core"],
    "google_adk": ["google-adk"],
    "llama_index": ["llama-index-core"],
    "strands": ["strands-agents"],
}
# What a framework's MCP client needs, unless the framework installs it.
MCP_CLIENTS = {
    "langchain": ["langchain-mcp-adapters"],
    "pydantic_ai": ["pydantic-ai-slim[mcp]"],
    "crewai": ["mcp"],  # for the tests' server; its newest client is its own
    "agent_framework": ["mcp", "tenacity"],
    "google_adk": ["google-adk[mcp]"],
    "llama_index": ["llama-index-tools-mcp"],
}
# What serves a framework's agent in the tests' own process.
PROTOCOLS = {"langchain": ["ag-ui-langgraph[fastapi]"]}
# The databases in which generated chats are stored.
CHECKPOINTERS = {"langchain": ["langgraph-checkpoint-sqlite"]}
# `langgraph dev` would hold back packages of the LangChain suite, so it has its own environment, which this names.
LANGGRAPH_SERVER = "LANGGRAPH_SERVER_PYTHON"
PLAIN_LOOP = "tool_loop"
SUITES = [*FRAMEWORKS, PLAIN_LOOP, GATEWAY]  # the last two need no environment of their own
NAMES = [*SUITES, OLDEST]
# This model provider of deepagents, which no test uses, would hold back a package that LangChain shares with it.
EXCLUDED = {"langchain": ("langchain-google-genai",)}
# CrewAI does not install on a later Python.
PYTHONS = {"crewai": OLDEST_PYTHON}
# A file named `test_NAME*.py` runs only in that suite, and so do these. Every other file runs in all suites.
OWNERS = {"test_deepagents": "langchain", "test_environments": PLAIN_LOOP, "test_real_approvals": PLAIN_LOOP}
EXTRAS = "processors,compensators,overlay,console"
COMMON = ["coverage", "psutil", "pytest", "pytest-timeout"]
# Two suites run in the development environment, whose pytest-asyncio would warn of these settings.
SUITE = ["-c", "tests/frameworks/pytest.ini", "--timeout=300", "-q", "-pno:cacheprovider", "-pno:asyncio"]
TELEMETRY_OFF = {
    "ANONYMIZED_TELEMETRY": "false",
    "CREWAI_DISABLE_TELEMETRY": "true",
    "CREWAI_DISABLE_TRACKING": "true",
    "CREWAI_DISABLE_VERSION_CHECK": "true",
    "CREWAI_TRACING_ENABLED": "false",
    "DO_NOT_TRACK": "1",
    "ENABLE_INSTRUMENTATION": "false",
    "LANGCHAIN_TRACING_V2": "false",
    "LANGSMITH_TRACING": "false",
    "LITELLM_LOCAL_MODEL_COST_MAP": "true",
    "OPENAI_AGENTS_DISABLE_TRACING": "1",
    "OTEL_SDK_DISABLED": "true",
}


def environment_for(name):
    if name == OLDEST:
        return oldest.ENVIRONMENT
    return Environment(
        name,
        [
            *FRAMEWORKS[name],
            *MCP_CLIENTS.get(name, ()),
            *PROTOCOLS.get(name, ()),
            *CHECKPOINTERS.get(name, ()),
            *COMMON,
        ],
        EXTRAS,
        LOCKS / f"{name}.txt",
        EXCLUDED.get(name, ()),
        PYTHONS.get(name, sys.executable),
    )


def server_environment():
    # The newer servers need an extra of their own, which the CLI's extra does not ask for. The chat guide names it too.
    requirements = ["langchain", "langgraph", "langgraph-cli[inmem]", "langgraph-api[inmem]", "pytest"]
    return Environment("langgraph_server", requirements, "overlay", LOCKS / "langgraph_server.txt")


def files_of(name):
    def owner(file):
        return OWNERS.get(file.stem) or next((each for each in SUITES if file.stem.startswith(f"test_{each}")), name)

    return [file for file in sorted(LOCKS.parent.glob("test_*.py")) if owner(file) == name]


def release(name, python):
    distribution = FRAMEWORKS[name][0]
    program = f"from importlib.metadata import version; print({distribution!r}, version({distribution!r}))"
    return subprocess.run([python, "-c", program], check=True, capture_output=True, text=True).stdout.strip()


def missing_cases(name, report):
    """Says why a JUnit report does not show that the framework's cases ran, or returns None if it does.

    A test may be skipped only if the driver declares that it lacks the feature. Without a framework, none may be.
    """
    shared, skipped = 0, []
    for case in ElementTree.fromstring(report).iter("testcase"):
        title, skip = case.get("name"), case.find("skipped")
        if skip is None:
            shared += name in title.partition("[")[2].rstrip("]").split("-")
        elif f"{name} lacks " not in skip.get("message", ""):
            skipped.append(title)
    if skipped:
        return f"skipped: {', '.join(skipped)}"
    return None if shared or name is None else "no case of the shared suite ran"


@contextmanager
def shared_servers():
    """Starts one broker and one Redis for all suites, and yields the variables that name them."""
    with ExitStack() as stack:
        kafka = start_kafka(os.environ.get("AMENDS_TEST_KAFKA"), setup=NEVER_RESTARTED)
        stack.callback(kafka.stop)
        redis = start_redis(os.environ.get("AMENDS_TEST_REDIS"))
        stack.callback(redis.stop)
        yield {"AMENDS_TEST_KAFKA": kafka.bootstrap_servers, "AMENDS_TEST_REDIS": redis.url}


def run_suite(name, python, servers, pytest_arguments, *, is_alone):
    """Runs the suite in one environment. Returns what went wrong, or None.

    Unless the suite runs alone, its output is printed in one piece when it ends.
    """

    def run(framework, *arguments):
        return run_pytest(name, framework, [python, "-m", "pytest", *arguments, *pytest_arguments], servers, is_alone)

    if name == OLDEST:
        of_langchain = run("langchain", *SUITE, *oldest.LANGCHAIN_TESTS)
        of_others = run(None, "-q", "-pno:cacheprovider", *oldest.OTHER_TESTS)
        return of_langchain or of_others
    strict = ["-W", "error"] if name in CORE_DRIVERS else []  # the other frameworks warn of their own code
    order = [] if name in FRAMEWORKS else [f"--randomly-seed={TEST_SEED}"]  # only the development environment shuffles
    return run(name, *SUITE, *strict, *order, *files_of(name))


def run_pytest(name, framework, command, servers, is_alone):
    started = time.monotonic()
    variables = {**TELEMETRY_OFF, **servers}
    if framework is None:
        del variables["OTEL_SDK_DISABLED"]  # the tests of spans export them to memory
    else:
        variables["FRAMEWORKS"] = framework
    with tempfile.TemporaryDirectory() as directory:
        report = Path(directory) / "report.xml"
        finished = subprocess.run(
            [*command, f"--junitxml={report}"],
            cwd=CHECKOUT,
            env={**os.environ, **variables},
            stdout=None if is_alone else subprocess.PIPE,
            stderr=subprocess.STDOUT,
            text=True,
            check=False,
        )
        print(f"{finished.stdout or ''}{name} took {time.monotonic() - started:.0f} s\n", flush=True)
        if finished.returncode:
            return f"pytest exited with {finished.returncode}"
        return missing_cases(framework, report.read_text())


def parse_options(arguments):
    parser = argparse.ArgumentParser(prog="python -m tests.frameworks.environments", description=__doc__.split("\n")[0])
    parser.add_argument("names", nargs="*", metavar="NAME", help=f"{', '.join(NAMES)} (default: all)")
    versions = parser.add_mutually_exclusive_group()
    versions.add_argument("--newest", action="store_true", help="use the newest releases instead of the locked ones")
    versions.add_argument("--lock", action="store_true", help="only write the lock files again")
    parser.add_argument("--install-only", action="store_true", help="do not run the suite")
    parser.add_argument("--at-once", type=int, default=2, metavar="N", help="how many suites run at once (default: 2)")
    options = parser.parse_args(arguments)
    if unknown := [name for name in options.names if name not in NAMES]:
        parser.error(f"unknown framework {', '.join(unknown)}: choose from {', '.join(NAMES)}")
    return options


def main(arguments):
    split = arguments.index("--") if "--" in arguments else len(arguments)
    options = parse_options(arguments[:split])
    names = options.names or NAMES
    if options.newest and not options.names:
        names = SUITES
    if options.lock:
        pins = read_pins(CHECKOUT / "constraints.txt")
        for name in FRAMEWORKS.keys() & names:
            environment_for(name).write_lock([f"{each}=={pins[each]}" for each in FRAMEWORKS[name]])
        if "langchain" in names:
            server_environment().write_lock([f"{each}=={pins[each]}" for each in ("langchain", "langgraph")])
        if OLDEST in names:
            oldest.write_lock()
        return 0

    pythons, problems = {}, {}
    for name in names:
        try:
            if name == "langchain":
                os.environ[LANGGRAPH_SERVER] = str(server_environment().install(newest=options.newest))
            is_own = name in (*FRAMEWORKS, OLDEST)
            pythons[name] = environment_for(name).install(newest=options.newest) if is_own else sys.executable
        except subprocess.CalledProcessError:
            problems[name] = "the environment could not be installed"
        except UnlockedError as error:
            problems[name] = str(error)
    if pythons and not options.install_only:
        at_once = max(1, min(options.at_once, len(pythons)))
        with shared_servers() as servers, ThreadPoolExecutor(at_once) as pool:
            runs = {
                name: pool.submit(run_suite, name, python, servers, arguments[split + 1 :], is_alone=at_once == 1)
                for name, python in pythons.items()
            }
            problems |= {name: run.result() for name, run in runs.items()}
    for name in names:
        label = release(name, pythons[name]) if name in pythons and name in FRAMEWORKS else name
        print(f"{label}: {f'FAILED, {problems[name]}' if problems.get(name) else 'ok'}")
    return int(any(problems.values()))


if __name__ == "__main__":
    sys.exit(main(sys.argv[1:]))
