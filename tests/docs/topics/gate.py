"""The reference page "The pre-flight gate"."""

from tests.docs.markdown import page, paragraph
from tests.docs.topics import sections

INTRODUCTION = (
    "These are the details behind [the guide](../guide/preflight.md). The options are in the [API "
    "reference](api.md#amendsintegrationsgate)."
)
SOURCES = {
    "When it runs": "amends.producers.gating",
    "Configuring checks": "amends.tools.overrides.checks",
    "Requests and credentials": "amends.integrations.gate.services",
    "Compensators check their own credentials": "amends.integrations.gate.undo_checks",
    "Known calls": "amends.integrations.gate.plan",
    "Resources": "amends.integrations.gate.holders",
    "Lanes": "amends.integrations.gate.outages",
    "Threads and caching": "amends.integrations.gate.parallel",
}


def render() -> str:
    return page("The pre-flight gate", [paragraph(INTRODUCTION), *sections(SOURCES)])
