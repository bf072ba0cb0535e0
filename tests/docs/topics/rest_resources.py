"""The reference page on declared REST resources."""

from __future__ import annotations

from tests.docs.markdown import page
from tests.docs.topics import sections

SECTIONS = {
    "Options": "amends.integrations.catalog.rest.declaration:ResourceOptions",
    "In Python": "amends.integrations.catalog.rest.declaration:resource",
    "Undos": "amends.integrations.catalog.rest.handlers",
    "Proving a declaration": "amends.testing._resources:check_resource",
}


def render() -> str:
    return page("REST resources reference", ["Start with [the guide](../guide/rest-services.md).", *sections(SECTIONS)])
