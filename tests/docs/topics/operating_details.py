"""The corner cases of upgrades, mirrored ledgers, the Faust engine and the schema registry."""

from __future__ import annotations

from tests.docs.markdown import page, paragraph
from tests.docs.topics import sections

INTRODUCTION = """
This page has the corner cases behind the guides to [upgrades](../operations/upgrades.md),
[disaster recovery](../operations/disaster-recovery.md), [Faust](../operations/faust.md) and the
[schema registry](../operations/schema-registry.md).
"""
SOURCES = {
    "Mixed releases": "amends.schemas.serialization.downgrade",
    "Detecting other offsets": "amends.kafka.consume.offset_evidence",
    "Exported workflows": "amends.console.operations.export",
    "Exported calls": "amends.console.views.exported_calls",
    "Faust workers": "amends.processors.engines.faust.worker",
    "Fixed Faust settings": "amends.processors.engines.faust.app_options",
    "Faust on secured clusters": "amends.processors.engines.faust.credentials",
    "Switching engines": "amends.processors.runtime.engine_switch",
    "Schema registry subjects": "amends.kafka.schema_registry.subjects",
    "Schema registry connections": "amends.kafka.schema_registry.client",
    "Schema registry outages": "amends.kafka.schema_registry.cache",
}


def render() -> str:
    return page("Upgrades, mirrors, Faust and the schema registry", [paragraph(INTRODUCTION), *sections(SOURCES)])
