"""The reference page on intercepted HTTP requests."""

from __future__ import annotations

from tests.docs.markdown import page
from tests.docs.topics import sections

SECTIONS = {
    "What becomes a step": "amends.integrations.outgoing.planning",
    "The request option": "amends.tools.contracts.request_contract",
    "Matching and input": "amends.integrations.outgoing.routing",
    "Responses and output": "amends.integrations.outgoing.responses",
    "Errors": "amends.integrations.outgoing.steps",
    "Keys, retries and resuming": "amends.integrations.outgoing.exchange",
    "Captures and probes": "amends.integrations.outgoing.step_support",
    "Effects that were already there": "amends.integrations.outgoing.origins",
    "Secrets": "amends.integrations.outgoing.redaction",
    "Large and binary bodies": "amends.integrations.outgoing.bodies",
    "Unsupported clients": "amends.integrations.outgoing.clients.unsupported",
}


def render() -> str:
    return page(
        "Outgoing calls reference", ["Start with [the guide](../guide/outgoing-calls.md).", *sections(SECTIONS)]
    )
