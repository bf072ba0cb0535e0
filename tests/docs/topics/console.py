"""The reference for the console, its login, its reports and the advisor."""

from tests.docs.markdown import page
from tests.docs.topics import sections

SECTIONS = {
    "Pages": "amends.console.web.app",
    "Lists": "amends.console.web.listing",
    "Health": "amends.console.server.health",
    "The CLI through the console": "amends.console.client.api_backend",
    "The API": "amends.console.api.install",
    "Interrupted bulk actions": "amends.console.actions.leases",
    "The database": "amends.console.store.store",
    "Replicas on PostgreSQL": "amends.console.store.membership",
    "Login": "amends.console.auth.startup",
    "OIDC": "amends.console.auth.oidc",
    "Tokens and proxies": "amends.console.auth.access",
    "Sessions": "amends.console.auth.sessions",
    "Refused requests": "amends.console.auth.guard",
    "Report figures": "amends.console.store.audit.report",
    "Audit entries": "amends.console.store.audit.trail",
    "What the advisor sends": "amends.console.advisor.prompt",
    "What the advisor accepts": "amends.console.advisor.service",
}


def render() -> str:
    guide = "See also the [guide](../operations/console.md) and the [settings](settings.md#console)."
    return page("Console reference", [guide, *sections(SECTIONS)])
