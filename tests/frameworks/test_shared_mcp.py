"""Each framework's own MCP client, with `amends mcp-proxy`, a real server, and a processor and compensator on Kafka."""

import asyncio
import json
import socket
import subprocess
import sys
import uuid
from contextlib import ExitStack, contextmanager
from dataclasses import dataclass
from pathlib import Path

import pytest
from tests.frameworks.conftest import GIVEN_KAFKA, GIVEN_REDIS
from tests.frameworks.driver import Call, Script
from tests.frameworks.mcp_clients import Server, agent_with_server
from tests.frameworks.servers import running_amends
from tests.frameworks.trips import call
from tests.support.kafka_helpers import eventually

from amends.integrations import RolledBack
from amends.producers import Succeeded
from amends.producers.extension.kafka import runtime_from_environment
from amends.tools import contract

pytest.importorskip("mcp")

pytestmark = [pytest.mark.kafka, pytest.mark.sampled]

HERE = Path(__file__).parent
SECRET = {"AMENDS_SERVICES__SECRETS": "a secret that the agent and the proxy share"}
PROXY = ["-c", "from amends.integrations.mcp_proxy.command import app; app()", "--name", "shop"]
PROXY += ["--contracts", str(HERE / "mcp_shop.yaml"), "--on-disconnect", "undo"]


@dataclass(frozen=True)
class Shop:
    folder: Path
    servers: dict[str, Server]
    runtime: object

    def state(self):
        orders = sorted(path.name.split("-")[1] for path in self.folder.glob("order-*"))
        return (self.folder / "price-cup").read_text(), orders

    def requests(self):
        return [json.loads(line) for line in (self.folder / "requests").read_text().splitlines()]


@contextmanager
def listening(build_arguments, environment):
    with socket.socket() as probe:
        probe.bind(("127.0.0.1", 0))
        port = probe.getsockname()[1]

    def is_up():
        with socket.socket() as client:
            return client.connect_ex(("127.0.0.1", port)) == 0

    with subprocess.Popen([sys.executable, *build_arguments(str(port))], env=environment) as process:
        try:
            eventually(is_up, 120)
            yield f"http://127.0.0.1:{port}/mcp"
        finally:
            process.kill()


@pytest.fixture(scope="module")
def running_shop(request, tmp_path_factory):
    folder = tmp_path_factory.mktemp("shop")
    try:
        kafka, redis = request.getfixturevalue("kafka").bootstrap_servers, request.getfixturevalue("redis_url")
    except pytest.FixtureLookupError:
        kafka, redis = GIVEN_KAFKA, GIVEN_REDIS
    server = [str(HERE / "mcp_shop.py"), str(folder)]
    with ExitStack() as stack:
        url = stack.enter_context(listening(lambda port: [*server, port], None))
        connection = {f"AMENDS_COMPENSATOR__CONNECTIONS__SHOP__{k}": v for k, v in {"KIND": "mcp", "URL": url}.items()}
        amends = stack.enter_context(running_amends(kafka, redis, folder, "default", ["--lane", "default"], connection))
        environment = amends.environment | SECRET
        proxy = stack.enter_context(listening(lambda port: [*PROXY, "--url", url, "--listen", port], environment))
        with pytest.MonkeyPatch.context() as patch:
            for name, value in environment.items():
                patch.setenv(name, value)
            runtime = runtime_from_environment()
        stack.callback(runtime.close)
        stdio = Server(args=[*PROXY, "--", sys.executable, *server], env=environment)
        yield Shop(folder, {"http": Server(proxy), "stdio": stdio, "direct": Server(url)}, runtime)


@pytest.fixture
def shop(running_shop, monkeypatch):
    for path in running_shop.folder.glob("order-*"):
        path.unlink()
    (running_shop.folder / "price-cup").write_text("5")
    (running_shop.folder / "requests").write_text("")
    monkeypatch.setenv(*next(iter(SECRET.items())))
    return running_shop


@pytest.fixture
def run(framework, driver, shop):
    """A function that runs a protected agent with one of the shop's servers, and returns its run and its script."""

    def run(way, *turns, **options):
        server, runs = shop.servers[way], []
        if framework == "crewai":
            turns = [[Call(crewai_name(server, c.tool), c.arguments, c.id) for c in turn] for turn in turns]
        if framework == "tool_loop" and way != "direct":  # Its tools are the user's own functions.
            options["contracts"] = [contract(name, effect="none") for name in ("*_price", "order", "cancel")]
        script = Script(*turns, "Done.")

        async def main():
            async with agent_with_server(framework, driver, script, server) as agent:
                given = {"runtime": shop.runtime, "report_within": "120s", "confirm_within": "120s", **options}
                protected = driver.protect(agent, on_end=runs.append, **given)
                try:
                    await driver.run(protected, "Update the shop.", uuid.uuid4().hex)
                except RolledBack as error:
                    return error

        error = asyncio.run(main())
        return runs[-1], error, script

    return run


def crewai_name(server, tool):
    from crewai.mcp.tool_resolver import MCPToolResolver
    from crewai.utilities.string_utils import sanitize_tool_name

    prefix = (
        MCPToolResolver._extract_server_name(server.url) if server.url else "_".join([sys.executable, *server.args])
    )
    return sanitize_tool_name(f"{MCPToolResolver._ensure_letter_prefix(prefix)}_{tool}")


def price(amount):
    return call("set_price", item="cup", price=amount)


@pytest.mark.parametrize("way", ["stdio", "http"])
def test_a_failed_call_rolls_back_the_tasks_other_calls_without_an_incident(run, shop, way):
    ended, error, script = run(way, price("6") + price("7"), call("order", item="mug"), call("order", item="unicorn"))
    assert "failed (" in str(error)
    assert "sold out" in script.requests[-1]
    fates = sorted((step.tool_name, step.fate) for step in ended.report.steps)
    assert fates == [("shop.order", "did not happen"), ("shop.order", "undone"), *[("shop.set_price", "undone")] * 2]
    assert shop.state() == ("5", [])
    assert sorted(tool for tool, _ in shop.requests()) == ["cancel", *["order"] * 2, *["set_price"] * 4]


@pytest.mark.core
@pytest.mark.parametrize("way", ["stdio", "http"])
def test_a_task_that_recovers_keeps_its_work_after_its_sessions_have_closed(run, shop, way):
    ended, error, script = run(way, price("6"), call("order", item="unicorn"), call("order", item="mug"))
    assert (error, type(ended.outcome), shop.state()) == (None, Succeeded, ("6", ["mug"]))
    assert "dev.amends" not in f"{script.requests} {shop.requests()}"


def test_a_repeated_order_reaches_the_server_once(run, shop):
    ended, error, _ = run("http", call("order", item="mug"), call("order", item="mug"))
    assert (error, type(ended.outcome), [tool for tool, _ in shop.requests()]) == (None, Succeeded, ["order"])


def test_a_server_without_the_proxy_gets_each_call_once_and_leaves_it_to_an_operator(run, shop):
    ended, error, _ = run("direct", price("6"), succeeded=lambda ending: False)
    assert error is not None
    assert [step.is_open for step in ended.report.steps] == [True]
    ((_, meta),) = shop.requests()
    assert [key for key in meta if key.startswith("dev.amends")] == ["dev.amends/ask"]
    assert (len(bytes.fromhex(meta["dev.amends/ask"])), shop.state()) == (16, ("6", []))


@pytest.mark.core
def test_an_order_that_the_model_has_cancelled_is_not_cancelled_again(run, shop):
    turns = call("order", item="mug"), call("cancel", order_id="order-mug-20240117")
    ended, _, _ = run("http", *turns, succeeded=lambda ending: False)
    assert not any(step.is_open for step in ended.report.steps), ended.report
    assert [tool for tool, _ in shop.requests()] == ["order", "cancel"]


@pytest.mark.core
def test_an_error_with_an_unknown_outcome_fails_the_task_unless_the_model_recovers(run, shop):
    ended, error, _ = run("http", price("6"), call("order", item="lost"))
    assert ("did not answer" in str(error), shop.state()) == (True, ("5", []))
    assert [step.tool_name for step in ended.report.steps if step.is_open] == ["shop.order"]
    ended, error, _ = run("http", call("order", item="lost"), call("order", item="mug"))
    assert (error, type(ended.outcome), shop.state()) == (None, Succeeded, ("5", ["mug"]))


@pytest.mark.core
def test_the_options_name_proxied_tools_as_the_model_sees_them(framework, run, shop):
    def name(tool):
        if framework == "crewai":
            return crewai_name(shop.servers["http"], tool)
        return "shop.order" if (framework, tool) == ("tool_loop", "order") else tool

    turns = call("get_price", item="cup"), price("6"), call("order", item="unicorn")
    ended, error, _ = run("http", *turns, requires=[name("get_price"), name("set_price")], optional=[name("order")])
    assert (error, type(ended.outcome), shop.state()) == (None, Succeeded, ("6", []))
