"""The reference page "Rules for tools"."""

from tests.docs.markdown import page, paragraph
from tests.docs.topics import sections

INTRODUCTION = (
    "These are the details behind [Writing tools](../guide/tools.md). The options are in the [API "
    "reference](api.md#decorator-options)."
)
SOURCES = {
    "Lanes": "amends.tools.lanes",
    "HTTP errors": "amends.tools.http_errors:HttpRefusal",
    "Returned errors": "amends.tools.arguments.error_results",
    "Arguments of an undo": "amends.tools.arguments.expressions",
    "Results of an undo": "amends.compensators.core.handler_results",
    "Resources and order": "amends.tools.arguments.resource_keys",
    "Undos that overlap": "amends.producers.deduplication.self_undone",
    "Before-images": "amends.compensators.core.compare_and_restore",
    "Existing effects and destroyed data": "amends.tools.arguments.call_conditions",
    "Accepted calls": "amends.tools.arguments.expressions:is_accepted",
    "Accepted undos": "amends.tools.answers:Accepted",
    "Callbacks": "amends.producers.callbacks",
    "The callback endpoint": "amends.producers.callbacks.app",
    "Amounts": "amends.tools.arguments.amounts",
    "Long calls": "amends.producers.execution.scope.heartbeats",
    "Other decorators": "amends.tools.definition.wrappers",
    "Recorded values": "amends.tools.arguments.conversion",
    "Injected arguments": "amends.tools.arguments.injected",
    "Secrets": "amends.tools.arguments.secrets",
}


def render() -> str:
    return page("Rules for tools", [paragraph(INTRODUCTION), *sections(SOURCES)])
