"""The reference page on workflows that span services."""

from __future__ import annotations

from tests.docs.markdown import page
from tests.docs.topics import sections

SECTIONS = {
    "HTTP requests": "amends.integrations.propagation.responses",
    "Celery tasks": "amends.integrations.celery",
    "Request and task ids": "amends.integrations.propagation.request_ids",
    "Deliveries and retries": "amends.integrations.propagation.receiving",
    "Who undoes an effect": "amends.integrations.propagation.sending",
    "When the caller undoes": "amends.integrations.propagation.caller_undoes",
    "The signed reference": "amends.integrations.propagation.tickets",
}


def render() -> str:
    return page("Services reference", ["Start with [the guide](../guide/services.md).", *sections(SECTIONS)])
