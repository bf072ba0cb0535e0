"""`amends check`, on modules, files and agents."""

import json
import sys
from contextlib import nullcontext

import pytest
from typer.testing import CliRunner

from amends.inspection.check.command import app
from amends.integrations import intercept

TOOLS = '''
from amends.tools import KEY, Absent, compensable, irreversible

print("loading")

@compensable("trip.hotel")
def book_hotel(city: str, *, key: str = KEY) -> dict:
    """Book a hotel."""
    raise AssertionError("no tool may run")

@book_hotel.undo(arguments={"booking": "output.id"})
def cancel(booking, key: str = KEY): ...

def find():
    return Absent()

def book_car(city: str) -> dict:
    """Book a car."""

def send_mail(to: str) -> str:
    """Send a mail."""

plain = [book_hotel, book_car, send_mail]
listed = [{"name": "book_car", "inputSchema": {"properties": {"town": {}}}}]
hosted = [book_hotel, {"type": "web_search"}]
number = 7

def book_for_me(city):
    return book_hotel(city)

passing_on = [book_for_me]
'''
CONTRACTS = """\
tools:
  book_*:
    effect: compensable
    undo: {python: "trip_tools:cancel", arguments: {booking: input.city}}
    probe: {python: "trip_tools:find"}
  send_male: {effect: irreversible}
"""
AGENT = """
from langchain.agents import create_agent
from langchain_core.language_models import FakeListChatModel
from langchain_core.tools import tool
from langgraph.prebuilt import ToolNode
from trip_tools import plain

tools = [tool(each) for each in plain]
node = ToolNode(tools)
agent = create_agent(FakeListChatModel(responses=[]), tools)
"""
PROTECTED = """
from amends.integrations.langchain import protect
from trip_agent import agent

with_contracts, without = protect(agent, contracts=["c.yaml"]), protect(agent)

def ask(task):
    return with_contracts.invoke(task)

callers = [ask]
"""


@pytest.fixture
def check(tmp_path, monkeypatch):
    monkeypatch.chdir(tmp_path)
    monkeypatch.syspath_prepend(tmp_path)
    files = {"trip_tools.py": TOOLS, "trip_agent.py": AGENT, "c.yaml": CONTRACTS, "broken.py": "1 / 0", "empty.py": ""}
    files |= {"trip_protected.py": PROTECTED, "trip_graphs.py": ""}
    for name, text in files.items():
        (tmp_path / name).write_text(text)
    yield lambda *arguments: CliRunner().invoke(app, arguments)
    for name in files:
        sys.modules.pop(name.removesuffix(".py"), None)


def test_modules_and_files_are_shown_in_a_table(check):
    result = check("trip_tools", "c.yaml")
    assert result.exit_code == 0
    assert [" ".join(line.split()) for line in result.stdout.splitlines()[:4]] == [
        "TOOL EFFECT UNDO PROBE VERIFY LANE OPERATOR",
        "book_* compensable yes yes no default no",
        "send_male irreversible no no no - on rollback",
        "trip.hotel compensable yes no no trip no",
    ]


@pytest.mark.parametrize(
    "agent",
    [
        "trip_tools:plain",
        *(pytest.param(f"trip_agent:{name}", marks=pytest.mark.slow) for name in ("tools", "node", "agent")),
    ],
)
def test_an_agents_tool_without_a_contract_fails_the_check(check, agent):
    if agent.startswith("trip_agent"):
        pytest.importorskip("langchain")
    result = check(agent, "c.yaml", "--json")
    report = json.loads(result.stdout)
    assert result.exit_code == 1
    assert [(row["name"], row["undo"], row["probe"], row["lane"]) for row in report["tools"]] == [
        ("book_car", True, True, "default"),
        ("book_hotel", True, False, "trip"),
        ("send_mail", False, False, None),
    ]
    assert (report["unclassified"], report["unused_contracts"]) == (["send_mail"], ["send_male"])


@pytest.mark.slow
@pytest.mark.parametrize(
    ("sources", "unclassified"),
    [
        (["trip_protected:with_contracts"], ["send_mail"]),
        (["trip_protected:callers"], ["ask", "send_mail"]),
        (["trip_protected:without", "c.yaml"], ["book_car", "send_mail"]),
    ],
)
def test_a_protected_agent_is_judged_by_its_own_contracts(check, sources, unclassified):
    pytest.importorskip("langchain")
    assert json.loads(check(*sources, "--json").stdout)["unclassified"] == unclassified


@pytest.mark.slow
def test_a_contract_that_a_protected_agent_applies_is_not_reported_as_unused(check):
    pytest.importorskip("langchain")
    result = check("trip_protected:with_contracts", "c.yaml", "--json")
    assert json.loads(result.stdout)["unused_contracts"] == ["send_male"]


def test_a_tool_that_calls_a_decorated_one_needs_a_contract_of_its_own(check, tmp_path):
    def rows(*more):
        report = json.loads(check("trip_tools:passing_on", *more, "--json").stdout)
        return {row["name"]: row["effect"] for row in report["tools"]}

    assert rows() == {"book_for_me": "unclassified", "trip.hotel": "compensable"}
    (tmp_path / "wrapper.yaml").write_text("tools: {book_for_me: {effect: none}}")
    assert rows("wrapper.yaml") == {"trip.hotel": "compensable"}


def test_a_hosted_tool_passes_only_if_it_is_read_only(check, tmp_path):
    for effect, exit_code in (("irreversible", 1), ("read_only", 0)):
        (tmp_path / "hosted.yaml").write_text(f"tools: {{web_search: {{effect: {effect}}}}}")
        assert check("trip_tools:hosted", "hosted.yaml").exit_code == exit_code


def test_a_missing_undo_and_a_key_without_a_probe_are_reported(check, tmp_path):
    (tmp_path / "d.yaml").write_text(
        "tools:\n  a: {effect: compensable}\n"
        "  b: {effect: compensable, key_argument: id,"
        " undo: {python: 'trip_tools:cancel', arguments: {booking: output}}}"
    )
    result = check("d.yaml")
    assert result.exit_code == 1
    assert "a is declared compensable and has no undo" in result.stdout
    assert "b has no probe and a compensator cannot re-send it" in result.stdout


@pytest.mark.parametrize(
    ("sources", "message"),
    [
        (["trip_tools:listed", "c.yaml"], "c.yaml:4: undo of book_car"),
        (["trip_tools:nothing"], "has no attribute 'nothing'"),
        (["trip_tools:number"], "found no tool in trip_tools:number"),
        (["empty"], "found no tool or contract"),
        (["broken"], "ZeroDivisionError"),
        (["nowhere"], "cannot be imported"),
        (["nowhere.yaml"], "cannot read the contract file"),
    ],
)
def test_bad_input_exits_with_2(check, sources, message):
    result = check(*sources)
    assert result.exit_code == 2
    assert message in result.stderr


GRAPHS = """
from langgraph.graph import START, MessagesState, StateGraph
from trip_agent import agent

without_tool_node = StateGraph(MessagesState).add_node("only", lambda state: {}).add_edge(START, "only").compile()
several = [agent, without_tool_node]
"""


@pytest.mark.slow
@pytest.mark.parametrize(("name", "exit_code"), [("without_tool_node", 2), ("several", 1)])
def test_an_agent_that_protect_refuses_fails_the_check(check, tmp_path, name, exit_code):
    pytest.importorskip("langchain")
    (tmp_path / "trip_graphs.py").write_text(GRAPHS)
    result = check(f"trip_graphs:{name}", "c.yaml")
    assert result.exit_code == exit_code
    assert f"trip_graphs:{name}" in result.output
    assert "The graph 'LangGraph' has no ToolNode" in result.output


@pytest.mark.slow
def test_a_refusal_while_a_module_is_imported_is_named(check, tmp_path):
    pytest.importorskip("langchain")
    protecting = "from amends.integrations.langchain import protect\nprotect(without_tool_node)"
    (tmp_path / "trip_graphs.py").write_text(GRAPHS + protecting)
    result = check("trip_graphs:several")
    assert result.exit_code == 2
    assert "protect() refused an agent while trip_graphs was imported: The graph" in result.stderr


def test_a_lane_is_called_missing_only_if_the_settings_list_others(check, monkeypatch):
    unlisted = check("trip_tools").stdout
    assert "have a compensator: trip." in unlisted
    assert "Warning" not in unlisted
    monkeypatch.setenv("AMENDS_KAFKA__LANES", "default,trips")
    result = check("trip_tools")
    assert result.exit_code == 0
    assert "Warning: the lane 'trip' does not exist" in result.stdout


@pytest.mark.parametrize("is_intercepted", [True, False])
def test_an_allowed_tool_passes_only_if_requests_are_intercepted(check, tmp_path, caplog, is_intercepted):
    (tmp_path / "trip_graphs.py").write_text(
        "from tests.support.fake_framework import Agent\n"
        "from trip_tools import book_car\n"
        "agent = Agent(book_car, unclassified='allow')"
    )
    with intercept(contracts=["stripe"]) if is_intercepted else nullcontext():
        result = check("trip_graphs:agent")
    assert (result.exit_code, "intercepted" in result.stdout) == (0 if is_intercepted else 1, is_intercepted)
    assert "operator must decide" not in result.stdout
    assert ("neither recorded nor undone" in caplog.text) is not is_intercepted
