"""Generates `docs/reference/mcp-proxy.md` from the proxy's docstrings and the headers of its contract files."""

from importlib.resources import files

from tests.docs.markdown import from_docstring, page
from tests.docs.topics import sections

_MODULES = {
    "Calls": "mcp_proxy.gateway",
    "Stdio servers": "mcp_proxy.stdio",
    "Streamable HTTP servers": "mcp_proxy.streamable_http",
    "Protected agents": "agents.mcp_calls.client_hook",
    "Other clients": "mcp_proxy.workflows",
    "Contracts": "mcp_proxy.tool_contracts",
    "Compensation pairs": "mcp_proxy.compensation_pair",
}


def render() -> str:
    blocks = [
        "Start with [the guide](../guide/mcp.md). The command's options are under [its name](cli.md#amends-mcp-proxy).",
        *sections({heading: f"amends.integrations.{module}" for heading, module in _MODULES.items()}),
    ]
    for server in ("filesystem", "memory"):
        blocks += [f"## The {server} server", *from_docstring(_read_header(server))]
    return page("The MCP proxy", blocks)


def _read_header(server: str) -> str:
    """Return the comment before the first blank line of a shipped contract file."""
    text = (files("amends.integrations.mcp_proxy") / "contracts" / f"{server}.yaml").read_text("utf-8")
    return "\n".join(line[2:] for line in text.partition("\n\n")[0].splitlines())
