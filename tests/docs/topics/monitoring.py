"""The reference for alert rules, paging, health, traces and logs."""

import re
from typing import Any

import yaml
from tests.compatibility.modules import ROOT
from tests.docs.markdown import code, page, table
from tests.docs.topics import sections

RULES = "deploy/monitoring/alerts.yml"
SECTIONS = {
    "Metrics from several processes": "amends.console.metrics.exposition",
    "Lost effects": "amends.console.store.lost_effects",
    "Grouping of pages": "amends.console.notifier.incidents",
    "Escalation and approvals": "amends.console.notifier.settings",
    "Formats of pages": "amends.console.notifier.sinks",
    "Failed deliveries": "amends.console.notifier.sender",
    "Running and upgrading notifiers": "amends.console.notifier.service",
    "Health and outages": "amends.common.monitoring.health_server",
    "Spans": "amends.common.monitoring.tracing",
    "Exporting spans": "amends.common.monitoring.span_export",
    "JSON logs": "amends.common.monitoring.logs",
}


def render() -> str:
    groups = yaml.safe_load((ROOT / RULES).read_text("utf-8"))["groups"]
    rows = [_row(rule) for group in groups for rule in group["rules"]]
    blocks = [
        "See also the guides to [alerts](../operations/alerts.md) and [traces](../operations/telemetry.md).",
        "## Alert rules",
        f"Each name links to what you should do. [`{RULES}`](../../{RULES}) has the thresholds.",
        table(("Alert", "Severity", "Pending for", "Summary"), rows),
        *sections(SECTIONS),
    ]
    return page("Monitoring reference", blocks)


def _row(rule: dict[str, Any]) -> tuple[str, ...]:
    target = rule["annotations"]["runbook_url"].partition("}}docs/")[2]
    target = target.replace("{{ $labels.kind }}", "kinds-of-incident")
    summary = _with_placeholders(rule["annotations"]["summary"])
    return f"[{code(rule['alert'])}](../{target})", rule["labels"]["severity"], rule.get("for", ""), summary


def _with_placeholders(template: str) -> str:
    """Drop the optional parts of a Prometheus template, and write its variables in capitals."""
    text = re.sub(r"{{ with .*?{{ end }}", "", template).replace("}}{{", "}} or {{")
    text = text.replace("{{ $value }}", "N").replace("{{ $value | humanizeDuration }}", "DURATION")
    return re.sub(r"{{ \$labels\.(\w+) }}", lambda found: found[1].upper(), text)
