"""The rules of a deployment that the guide leaves out."""

from __future__ import annotations

from tests.docs.markdown import page
from tests.docs.topics import sections

SOURCES = {
    "Managed Kafka services": "amends.kafka.admin.topic_config",
    "Status shards": "amends.kafka.admin.status_shards",
    "Restores": "amends.processors.settings",
    "What doctor checks": "amends.inspection.doctor.examination",
    "Canaries": "amends.inspection.doctor.canary",
}


def render() -> str:
    return page("Deployment details", list(sections(SOURCES)))
