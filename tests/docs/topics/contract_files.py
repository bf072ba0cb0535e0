"""The reference page "Contract files"."""

from tests.docs.markdown import code, page, paragraph, table
from tests.docs.topics import sections

from amends.tools.contracts import entries
from amends.tools.definition.options import CaptureOptions, ProbeOptions, UndoOptions
from amends.tools.overrides import from_data
from amends.tools.overrides.request_spec import spec_keys

INTRODUCTION = (
    "This is the format behind [the guide](../guide/contracts.md). The keys mean the same as the [decorator "
    "options](api.md#decorator-options). [Intercepted requests](outgoing-calls.md) and the [MCP "
    "proxy](mcp-proxy.md) have further options."
)
SOURCES = {
    "Entries": "amends.tools.contracts.entries",
    "Which contract applies": "amends.tools.contracts.catalog",
    "Overrides": "amends.tools.overrides.from_data",
    "Unquoted values": "amends.tools.overrides.yaml_scalars",
    "Encoding and limits": "amends.tools.overrides.file_limits",
    "Requests": "amends.compensators.declarative.templating",
    "Sending a request": "amends.compensators.execution.request_handler",
    "Conditions": "amends.compensators.declarative.conditions",
    "Responses": "amends.compensators.declarative.responses",
    "Delays": "amends.tools.definition.retry_after",
    "New keys": "amends.tools.answers:NotUndone",
    "Connections": "amends.compensators.declarative.connections",
    "Recorder steps": "amends.producers.recorder",
    "Contracts from an MCP server": "amends.tools.overrides.precedence",
}


def list_keys() -> list[str]:
    """Return a table of the keys that the parsers accept."""
    places = {
        "Any entry": from_data._KEYS,
        "An entry, except in the override file": [key for key in entries._KEYS if key not in from_data._KEYS],
        "`undo` or `restore` in Python": ("python", *UndoOptions.__annotations__),
        "`probe` in Python": ("python", *ProbeOptions.__annotations__),
        "`capture` in Python": ("python", *CaptureOptions.__annotations__),
        "`verify` or `preflight` in Python": ("python",),
    }
    for role, options in from_data._OPTIONS.items():
        places[f"`{role}` as a request"] = (*spec_keys(role), from_data.CREDENTIALS, *options)
    return [
        "## Keys",
        table(("Place", "Keys"), ((place, ", ".join(map(code, keys))) for place, keys in places.items())),
    ]


def render() -> str:
    return page("Contract files", [paragraph(INTRODUCTION), *list_keys(), *sections(SOURCES)])
