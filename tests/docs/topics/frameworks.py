"""Generates `docs/reference/frameworks.md` from the adapters' docstrings and the tested examples."""

from collections.abc import Iterator

from tests.docs.framework_table import TITLES
from tests.docs.markdown import code, link, page, table
from tests.docs.topics import sections
from tests.docs.topics._examples import show_example
from tests.frameworks.driver import FRAMEWORKS

_HEADINGS = TITLES | {
    "langchain": "LangChain and LangGraph",
    "agent_framework": "Microsoft Agent Framework",
    "google_adk": "Google ADK",
}
_RUN_BY_THE_MANUALS_TESTS = ("openai_agents", "pydantic_ai")


def render() -> str:
    return page("Agent frameworks", _blocks())


def _blocks() -> Iterator[str]:
    names = [name for name in FRAMEWORKS if name != "tool_loop"]
    yield "Start with [the guide](../guide/agents.md). The [agent rules](agent-rules.md) apply to every framework."
    yield table(("Framework", "Extra", "Import `protect` from"), map(_row, names))
    for name in names:
        heading, introduction, *rules = sections({_HEADINGS[name]: f"amends.integrations.{name}"})
        yield from (heading, introduction, _example(name), *rules)
    yield from sections({"Tool loops": "amends.integrations.tool_loop"})
    yield from ("### Streaming from the Anthropic SDK", show_example("frameworks/examples/anthropic_loop"))
    yield from ("### Pausing and resuming", show_example("frameworks/examples/loop_pauses", "python run"))
    yield from ("### Waiting for an operator", show_example("frameworks/examples/loop_approvals", "python"))
    yield from sections({"Adding a framework": "amends.integrations.agents"})
    yield show_example("frameworks/examples/acme_adapter")


def _row(name: str) -> tuple[str, ...]:
    extra = name.replace("_", "-")
    return link(_HEADINGS[name], _HEADINGS[name]), code(f"amends[{extra}]"), code(f"amends.integrations.{name}")


def _example(name: str) -> str:
    if name == "langchain":
        return "The guide has [an example](../guide/agents.md#example)."
    fence = "python run" if name in _RUN_BY_THE_MANUALS_TESTS else "python framework"
    return show_example(f"frameworks/examples/{name}_trip", fence)
