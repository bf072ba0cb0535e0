"""The reference page "Rules for workflows"."""

from tests.docs.markdown import page, paragraph
from tests.docs.topics import sections

INTRODUCTION = (
    "These are the details behind [Running workflows](../guide/workflows.md). The options are in the [API "
    "reference](api.md#amendsproducers)."
)
SOURCES = {
    "Abandoned calls": "amends.producers.workflow:workflow.abandon",
    "Pauses": "amends.producers.workflow:workflow.pause",
    "Resuming": "amends.producers.deduplication.known_steps",
    "Generators": "amends.tools.calling.blocks",
    "Web frameworks and notebooks": "amends.producers.workflow:workflow.run",
    "Retrying a whole workflow": "amends.producers.workflow:workflow.leave_open",
    "Repeated calls": "amends.producers.flows.call_identity",
    "Retried calls": "amends.producers.deduplication.equivalence",
    "Rolling back to a savepoint": "amends.producers.workflow:workflow.undo_to",
    "Child workflows": "amends.producers.workflow:workflow.reference",
    "Preflight checks": "amends.producers.flows.preflight",
}


def render() -> str:
    return page("Rules for workflows", [paragraph(INTRODUCTION), *sections(SOURCES)])
